package metrics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"sync"

	"github.com/muster-edge/muster/internal/connlimit"
)

// Port is the TCP port on a node's address in the mesh.
const Port = 4848

// maxConnections bounds who asks at once, or holds a connection for the next question.
const maxConnections = 64

// Mesh answers Prometheus on this node's address in the mesh, and nowhere else.
type Mesh struct {
	Metrics http.Handler
	// Address is the one that the mesh carries; the zero one while it carries none.
	Address func() netip.Addr
	// May tells who may ask. Linux takes packets for an address of the machine on every link, so somebody on the LAN could
	// ask, too.
	May func(netip.Addr) bool
	Log *slog.Logger

	at     netip.Addr
	server *http.Server
	done   sync.WaitGroup
}

// Run listens where this node's address is now.
func (m *Mesh) Run(ctx context.Context) ([]string, error) {
	now := m.Address()
	if now == m.at {
		return nil, nil
	}
	if err := m.Close(); err != nil {
		return nil, err
	}
	if !now.IsValid() {
		return nil, nil
	}
	listener, err := connlimit.New(maxConnections, m.May).Listen(ctx, "tcp", netip.AddrPortFrom(now, Port).String())
	if err != nil {
		return nil, fmt.Errorf("serve metrics on the mesh: %w", err)
	}
	routes := http.NewServeMux()
	routes.Handle("GET /metrics", m.Metrics)
	m.at, m.server = now, connlimit.NewHTTPServer(routes, m.Log)
	server := m.server
	m.done.Go(func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			m.Log.Error("metrics are not served on the mesh any more", "error", err)
		}
	})
	return nil, nil
}

// Close stops to answer.
func (m *Mesh) Close() error {
	if m.server == nil {
		return nil
	}
	err := m.server.Close()
	m.done.Wait()
	m.at, m.server = netip.Addr{}, nil
	return err
}
