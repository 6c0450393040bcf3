package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/p2p/ledger"
)

// errBusy answers whoever wants to change the ledger under a member that is doing so already, or ends.
var errBusy = errors.New("this node is entering another generation, or ends; ask again in a moment")

// reopenRequest is what is done to a member's ledger while nobody has it open. The member then begins anew with
// what is on the disk.
type reopenRequest struct {
	mutate func(ledger.Config) error
	done   chan error // buffered: nobody may be listening
}

// requestReopen hands the ledger to do, and returns how to wait for the outcome.
func (m *siteMember) requestReopen(ctx context.Context, mutate func(ledger.Config) error) (<-chan error, error) {
	s := reopenRequest{mutate: mutate, done: make(chan error, 1)}
	select {
	case m.reopenRequests <- s:
		return s.done, nil
	case <-m.done:
		return nil, errBusy
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Reopen calls requestReopen and waits for the outcome. A controller does not get one: its context ends first.
func (m *siteMember) Reopen(ctx context.Context, mutate func(ledger.Config) error) error {
	outcome, err := m.requestReopen(ctx, mutate)
	if err != nil {
		return err
	}
	select {
	case err := <-outcome:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// moveTimeout is for K3s to stop.
const moveTimeout = 2 * time.Minute

// MoveToSite implements [merge.Member].
func (m *siteMember) MoveToSite(ctx context.Context, from string, to ledger.Site) error {
	return m.Reopen(ctx, func(cfg ledger.Config) error { return m.changeSite(cfg, from, to) })
}

// changeSite takes this node from a site that has ended to another. It is called while no controller runs.
func (m *siteMember) changeSite(cfg ledger.Config, from string, to ledger.Site) error {
	a := m.agent
	ctx, cancel := context.WithTimeout(context.Background(), moveTimeout)
	defer cancel()
	if err := m.k3s.Data.Detach(ctx, from); err != nil {
		return fmt.Errorf("join site %s: %w", to.ID, err)
	}
	a.founding.Load().Close() // it would write where the other ledger is then
	if err := ledger.Move(cfg, to); err != nil {
		return err
	}
	msg := fmt.Sprintf("site %s has ended, and this node joins site %s", from, to.ID)
	a.log.Warn("this node changes its site", "site", to.ID, "reason", msg)
	a.events.add("moved", msg, "")
	return nil
}
