// Package peer drives the networks that are measured side by side: the bare link, plain wireguard-go, Nebula, EdgeVPN,
// and Muster. The measurements know only the Peer interface.
package peer

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"time"
)

// Peer is one way to join machines that share a LAN. Nodes are counted from 1.
type Peer interface {
	// Name is what the tables call it.
	Name() string

	// Start starts all nodes at once and returns when they run, which is before they are joined. After an error Stop
	// must still be called.
	Start(ctx context.Context, nodes int) error

	// Join waits until every node has its place on the mesh: an address, no two the same, and for Muster a role too. An
	// error says why there is no point in waiting longer, or that ctx has ended.
	Join(ctx context.Context) (JoinResult, error)

	// Command prepares a command that runs on a node.
	Command(ctx context.Context, node int, argv ...string) *exec.Cmd

	// Process returns the process ID, as seen from the host, of the node's agent; ErrNoProcess where there is none.
	Process(ctx context.Context, node int) (int, error)

	// Stop ends all nodes and removes what was made for them. It does not depend on the context given to Start, and it
	// may be called twice.
	Stop() error
}

// GoroutineCounter is implemented by a Peer that can say how many goroutines a node's agent has.
type GoroutineCounter interface {
	Goroutines(ctx context.Context, node int) (int, error)
}

// HelperLister is implemented by a Peer whose agent leaves some of its work to other processes; what they take counts, too.
type HelperLister interface {
	Helpers(ctx context.Context, node int) ([]int, error)
}

// ErrNoProcess says that a peer is done by the kernel alone.
var ErrNoProcess = errors.New("no process")

// JoinResult is a site whose nodes all have their place.
type JoinResult struct {
	Addresses []netip.Addr  // of n1, n2, … on the mesh
	Elapsed   time.Duration // since the first of them was started
}

// PollInterval is how often a peer is asked whether its nodes are joined: the resolution of the figures of convergence.
const PollInterval = 100 * time.Millisecond

// waitJoined asks every PollInterval until every node has an address and no two have the same. When ctx ends first, the error
// names the nodes without one.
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
		return JoinResult{}, fmt.Errorf("wait until every node is joined: %w (%s)", err, describeMissing(joined.Addresses))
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
		return "every node has an address, some the same"
	}
	return fmt.Sprintf("%d nodes known, without address: %v", len(addresses), without)
}

// poll calls done, at once and then every interval, until it says true or fails, or ctx ends.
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
