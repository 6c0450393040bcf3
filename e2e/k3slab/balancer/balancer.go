// Package balancer is an agent's local TCP load balancer for the servers. The kubelet connects to 127.0.0.1:6444, and
// so survives the loss of the server it joined through.
package balancer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/e2e/k3slab/pki"
)

// dialTimeout is the time allowed per server before trying the next. K3s's health checks use a similar value.
const dialTimeout = 2 * time.Second

// acceptRetry is the pause after a connection could not be accepted.
const acceptRetry = 100 * time.Millisecond

// Balancer forwards each connection to the first reachable server.
type Balancer struct {
	listener net.Listener
	state    string
	first    string
	conns    sync.WaitGroup

	mu      sync.Mutex
	servers []string
	open    map[net.Conn]struct{} // nil once closed
}

// remembered is the state file, in K3s's format.
type remembered struct {
	ServerURL       string // the configured server
	ServerAddresses []string
}

// Listen starts a balancer on addr. first is the configured server. As in K3s, the other servers in the state file are
// used only if it was written for the same first server.
func Listen(addr, first, state string) (*Balancer, error) {
	servers := []string{first}
	before, err := load(state)
	if err != nil {
		// The file is only a cache, so it must not prevent a start.
		slog.Warn("ignoring the load balancer's state", "error", err)
	}
	if before.ServerURL != first {
		before = remembered{first, servers}
		if err := before.save(state); err != nil {
			return nil, err
		}
	}
	for _, s := range before.ServerAddresses {
		if !slices.Contains(servers, s) {
			servers = append(servers, s)
		}
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("listen for the load balancer: %w", err)
	}
	b := &Balancer{listener: l, state: state, first: first, servers: servers, open: map[net.Conn]struct{}{}}
	b.conns.Go(b.accept)
	return b, nil
}

// Addr returns the listen address.
func (b *Balancer) Addr() net.Addr { return b.listener.Addr() }

// Servers returns the servers in the order in which they are tried.
func (b *Balancer) Servers() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.servers)
}

// Update replaces and persists the server list. The current server stays first, or is appended if the list lacks it,
// because it may have been down only briefly and the others may be gone. An empty list is ignored, because it would
// disconnect the node permanently.
func (b *Balancer) Update(servers []string) error {
	if len(servers) == 0 {
		return nil
	}
	b.mu.Lock()
	next := slices.Clone(servers)
	switch i := slices.Index(next, b.servers[0]); {
	case i > 0:
		next[0], next[i] = next[i], next[0]
	case i < 0:
		next = append(next, b.servers[0])
	}
	changed := !slices.Equal(next, b.servers)
	b.servers = next
	b.mu.Unlock()
	if !changed {
		return nil
	}
	return remembered{b.first, next}.save(b.state)
}

// Follow updates the servers from fetch until ctx is done.
func (b *Balancer) Follow(ctx context.Context, every time.Duration, fetch func(context.Context) ([]string, error)) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		servers, err := fetch(ctx)
		if err == nil {
			err = b.Update(servers)
		}
		if err != nil && ctx.Err() == nil {
			slog.Warn("refreshing the load balancer's servers", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// Close closes all connections and waits for their goroutines.
func (b *Balancer) Close() error {
	err := b.listener.Close()
	b.mu.Lock()
	for conn := range b.open {
		conn.Close()
	}
	b.open = nil
	b.mu.Unlock()
	b.conns.Wait()
	return err
}

func (b *Balancer) accept() {
	for {
		conn, err := b.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			// Usually out of file descriptors. Keep accepting, or the kernel would queue connections that are never
			// served.
			slog.Warn("accepting for the load balancer", "error", err)
			time.Sleep(acceptRetry)
			continue
		}
		b.conns.Go(func() { b.serve(conn) })
	}
}

func (b *Balancer) serve(client net.Conn) {
	if !b.track(client) {
		return
	}
	defer b.untrack(client)
	for _, addr := range b.Servers() {
		server, err := net.DialTimeout("tcp", addr, dialTimeout)
		if err != nil {
			b.demote(addr)
			continue
		}
		if !b.track(server) {
			return
		}
		defer b.untrack(server)
		b.conns.Go(func() { forward(server, client) })
		forward(client, server)
		return
	}
}

// forward copies until either side closes, then closes both, which stops the reverse copy too.
func forward(to, from net.Conn) {
	// Connections routinely close with an error.
	_, _ = io.Copy(to, from)
	to.Close()
	from.Close()
}

// demote moves an unreachable first server to the end of the list.
func (b *Balancer) demote(addr string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.servers) > 1 && b.servers[0] == addr {
		b.servers = append(b.servers[1:], addr)
	}
}

func (b *Balancer) track(conn net.Conn) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == nil {
		conn.Close()
		return false
	}
	b.open[conn] = struct{}{}
	return true
}

func (b *Balancer) untrack(conn net.Conn) {
	conn.Close()
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.open, conn)
}

func load(path string) (remembered, error) {
	var r remembered
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(content, &r); err != nil {
		return remembered{}, fmt.Errorf("read %s: %w", path, err)
	}
	return r, nil
}

func (r remembered) save(path string) error {
	content, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("encode the load balancer's state: %w", err)
	}
	return pki.WriteFile(path, content, 0o600)
}
