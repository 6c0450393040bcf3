package metrics

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"sync"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// Port is the TCP port on a node's address in the mesh.
const Port = 4848

// maxConnections limits concurrent connections, including idle ones.
const maxConnections = 64

// MeshServer serves Prometheus metrics only on this node's mesh address.
type MeshServer struct {
	controller.Env

	Metrics http.Handler
	// Mesh returns the zero address while the mesh is down.
	Mesh interface{ Address() netip.Addr }
	// Allow filters clients by source address. Linux accepts packets for a local address on every interface, so a host
	// on the LAN could connect too.
	Allow func(netip.Addr) bool

	addr   netip.Addr
	server *http.Server
	done   sync.WaitGroup
}

// Reconcile implements [controller.Reconciler].
func (s *MeshServer) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	addr := s.Mesh.Address()
	if addr == s.addr {
		return controller.Result{}, nil
	}
	if err := s.Close(); err != nil {
		return controller.Result{}, err
	}
	if !addr.IsValid() {
		return controller.Result{}, nil
	}
	listener, err := connlimit.New(maxConnections, s.Allow).Listen(ctx, "tcp", netip.AddrPortFrom(addr, Port).String())
	if err != nil {
		return controller.Result{}, fmt.Errorf("serve metrics on the mesh: %w", err)
	}
	routes := http.NewServeMux()
	routes.Handle("GET /metrics", s.Metrics)
	s.addr, s.server = addr, connlimit.NewHTTPServer(routes, s.Log)
	server := s.server
	s.done.Go(func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			s.Log.Error("metrics server stopped", "error", err)
		}
	})
	return controller.Result{}, nil
}

// Close stops the server.
func (s *MeshServer) Close() error {
	if s.server == nil {
		return nil
	}
	err := s.server.Close()
	s.done.Wait()
	s.addr, s.server = netip.Addr{}, nil
	return err
}
