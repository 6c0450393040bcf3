package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
)

// controlSocket is the socket in the node's directory on which PID 1 accepts requests. Each connection carries one JSON
// request and one response.
const controlSocket = "init.sock"

type operation string

const (
	opStatus      operation = "status"
	opStart       operation = "start"        // starts the agent unless it is running
	opSignalAgent operation = "signal-agent" // signals only the agent
	opSignalAll   operation = "signal-all"   // signals every process except PID 1
)

type request struct {
	Op     operation `json:"op"`
	Signal int       `json:"signal,omitempty"`
}

type response struct {
	Error      string    `json:"error,omitempty"`
	Agent      int       `json:"agent,omitempty"` // PID in the node; 0 if not running
	Started    time.Time `json:"started"`
	ExitStatus string    `json:"exit_status,omitempty"` // of the previous agent process
	Hostname   string    `json:"hostname,omitempty"`
}

const (
	controlTimeout    = 10 * time.Second
	maxControlMessage = 4096 // bytes of one document
)

// serveControl serves the control socket until it is closed, then waits for in-flight requests.
func (s *supervisor) serveControl(control net.Listener) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		conn, err := control.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "control socket: %v\n", err)
			continue
		}
		wg.Go(func() {
			defer conn.Close()
			if err := s.serveConn(conn); err != nil {
				fmt.Fprintf(os.Stderr, "control socket: %v\n", err)
			}
		})
	}
}

func (s *supervisor) serveConn(conn net.Conn) error {
	if err := conn.SetDeadline(time.Now().Add(controlTimeout)); err != nil {
		return err
	}
	var r request
	if err := json.NewDecoder(io.LimitReader(conn, maxControlMessage)).Decode(&r); err != nil {
		return err
	}
	resp, err := s.handle(r)
	if err != nil {
		resp.Error = err.Error()
	}
	return json.NewEncoder(conn).Encode(resp)
}

// callInit sends one request to the PID 1 of n.
func (l *Lab) callInit(ctx context.Context, n *node, r request) (response, error) {
	if !n.Init.isAlive() {
		return response{}, fmt.Errorf("%s: %w", n.Name, ErrNodeDown)
	}
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	dir, err := os.Open(l.NodeDir(n.Name))
	if err != nil {
		return response{}, fmt.Errorf("%s: %w", n.Name, err)
	}
	defer dir.Close()
	// Connect through the descriptor, because a socket path is limited to 107 bytes.
	path := filepath.Join("/proc/self/fd", fmt.Sprint(dir.Fd()), controlSocket)
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	for (errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.ENOENT)) && n.Init.isAlive() {
		// The node is rebooting.
		if err = process.Sleep(ctx, pollInterval/10); err == nil {
			conn, err = (&net.Dialer{}).DialContext(ctx, "unix", path)
		}
	}
	if err != nil {
		return response{}, fmt.Errorf("%s: contact its init process: %w", n.Name, err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	var resp response
	err = json.NewEncoder(conn).Encode(r)
	if err == nil {
		err = json.NewDecoder(io.LimitReader(conn, maxControlMessage)).Decode(&resp)
	}
	if err != nil {
		return response{}, fmt.Errorf("%s: contact its init process: %w", n.Name, err)
	}
	if resp.Error != "" {
		return response{}, fmt.Errorf("%s: %s", n.Name, resp.Error)
	}
	return resp, nil
}
