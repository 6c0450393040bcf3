// Package peer drives the networks under comparison: the bare link, wireguard-go, Nebula, EdgeVPN and Muster.
// Measurements use only the Peer interface.
package peer

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"time"
)

// Peer is a network under test, connecting machines on one LAN. Nodes are numbered from 1.
type Peer interface {
	// Name returns the name used in the tables.
	Name() string

	// Start starts all nodes at once, without waiting for them to join. The caller must call Stop even after an error.
	Start(ctx context.Context, nodes int) error

	// Join waits until every node has a unique mesh address and, for Muster, a role. It returns an error if that can no
	// longer happen or ctx is done.
	Join(ctx context.Context) (JoinResult, error)

	// Command prepares a command that runs on a node.
	Command(ctx context.Context, node int, argv ...string) *exec.Cmd

	// Process returns the host PID of the node's agent, or ErrNoProcess if there is none.
	Process(ctx context.Context, node int) (int, error)

	// Stop stops all nodes and removes their resources. It is idempotent and independent of the context passed to
	// Start.
	Stop() error
}

// GoroutineCounter is implemented by a Peer that reports the goroutine count of a node's agent.
type GoroutineCounter interface {
	Goroutines(ctx context.Context, node int) (int, error)
}

// ControllerRunner is implemented by a Peer whose nodes have roles and run controllers.
type ControllerRunner interface {
	IsWorker(ctx context.Context, node int) (bool, error)
	// ControllerRuns returns how often the node's agent has run a controller.
	ControllerRuns(ctx context.Context, node int) (float64, error)
}

// HelperLister is implemented by a Peer whose agent has helper processes. Their resource usage is included in the
// agent's.
type HelperLister interface {
	Helpers(ctx context.Context, node int) ([]int, error)
}

// ErrNoProcess indicates that a node has no agent process, as with a kernel-only peer.
var ErrNoProcess = errors.New("no process")

// JoinResult describes a site whose nodes have all joined.
type JoinResult struct {
	Addresses []netip.Addr  // of n1, n2, … on the mesh
	Elapsed   time.Duration // since the first of them was started
}

// PollInterval is how often join status is polled, and thus the resolution of convergence times.
const PollInterval = 100 * time.Millisecond

// waitJoined polls until every node has a unique address. If ctx is done first, the error names the nodes without one.
func waitJoined(ctx context.Context, start time.Time, list func() ([]netip.Addr, error)) (JoinResult, error) {
	var joined JoinResult
	err := poll(ctx, PollInterval, func() (bool, error) {
		addresses, err := list()
		if err != nil {
			return false, err
		}
		joined = JoinResult{Addresses: addresses, Elapsed: time.Since(start)}
		return allAssigned(addresses), nil
	})
	if err != nil {
		return JoinResult{}, fmt.Errorf("wait for all nodes to join: %w (%s)", err, describeMissing(joined.Addresses))
	}
	return joined, nil
}

func allAssigned(addresses []netip.Addr) bool {
	holders := map[netip.Addr]bool{}
	for _, address := range addresses {
		if !address.IsValid() || holders[address] {
			return false
		}
		holders[address] = true
	}
	return len(addresses) > 0
}

func describeMissing(addresses []netip.Addr) string {
	var without []int
	for i, address := range addresses {
		if !address.IsValid() {
			without = append(without, i+1)
		}
	}
	if len(without) == 0 && len(addresses) > 0 {
		return "every node has an address, but some are duplicates"
	}
	return fmt.Sprintf("%d nodes known, without address: %v", len(addresses), without)
}

// poll calls done immediately and then every interval, until it returns true or an error, or ctx is done.
func poll(ctx context.Context, interval time.Duration, done func() (bool, error)) error {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		ok, err := done()
		if err != nil || ok {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ticker.C:
		}
	}
}
