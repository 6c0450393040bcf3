package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// closeTimeout is how long calls that are being answered may take when the agent ends.
const closeTimeout = time.Second

// Server answers whoever comes in.
type Server struct {
	path   string // of a socket, which goes with the server
	server *http.Server
	cancel context.CancelFunc
	done   sync.WaitGroup
}

// Serve answers from now on, on a unix socket that only root may open. It is in the run directory of an agent. That is
// this agent's alone, so a socket that is there is what a dead agent left.
func Serve(runDir, socket string, routes http.Handler, log *slog.Logger) (*Server, error) {
	path := filepath.Join(runDir, socket)
	listener, err := listenOwnerOnly(path)
	if err != nil {
		return nil, fmt.Errorf("serve status API: %w", err)
	}
	s := ServeOn(listener, &http.Server{Handler: routes}, log)
	s.path = path
	return s, nil
}

// ServeOn answers who comes in by a listener. server has the routes, and what limits are wanted beside those of every
// caller.
func ServeOn(listener net.Listener, server *http.Server, log *slog.Logger) *Server {
	ctx, cancel := context.WithCancel(context.Background())
	server.ReadHeaderTimeout, server.MaxHeaderBytes = 5*time.Second, MaxRequestSize
	server.BaseContext = func(net.Listener) context.Context { return ctx }
	s := &Server{cancel: cancel, server: server}
	s.done.Go(func() {
		if err := s.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Error("status API ended", "error", err)
		}
	})
	return s
}

// listenOwnerOnly makes a socket that was never open to anybody but its owner: it gets its name after its mode.
func listenOwnerOnly(path string) (net.Listener, error) {
	tmp := path + ".new"
	if err := os.Remove(tmp); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: tmp, Net: "unix"})
	if err != nil {
		return nil, err
	}
	listener.SetUnlinkOnClose(false)
	if err := errors.Join(os.Chmod(tmp, 0o600), os.Rename(tmp, path)); err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return listener, nil
}

// Close ends what is being answered, and waits for it.
func (s *Server) Close() error {
	s.cancel()
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	err := s.server.Shutdown(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = s.server.Close() // a caller that does not read what it asked for
	}
	s.done.Wait()
	if s.path != "" {
		err = errors.Join(err, os.Remove(s.path))
	}
	return err
}
