package restart

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Turns is this node's part in who may be away. Whatever takes the machine, or a master's Kubernetes, away from the site
// without a rollout asks here: a restart that a person wants, and a restart of K3s for its settings, its token or its
// certificates. The node says in its facts what it asks for, and the coordinator gives it its turn.
type Turns struct {
	Ledger site.Proposer
	// Wish is what this machine asks for, and the fence of the turn in which this boot ends, 0 while it goes on.
	Wish func() (rollout.RestartRequest, uint64)
	// Configured tells whether this machine has done what a turn for a configuration was for.
	Configured func(fence uint64) bool
	// Proved tells that the image which runs and the configuration are good, or that none was tried.
	Proved func() bool
	// Decisions returns what was decided last, and its meaning.
	Decisions func() (decisions.View, roles.State, error)
	Self      roles.NodeID
	Changed   func()

	asksForK3s atomic.Bool // K3s on this master waits for its turn
	steady     atomic.Bool // it has served for a while
}

// Why says what a restart of this node, or of its K3s, waits for; "" if only for the coordinator.
func (t *Turns) Why(s *site.Snapshot) string {
	now := s.Rollout(time.Now())
	for _, m := range now.Machines {
		if m.ID == string(t.Self) { // it may have been asked just now
			m.Request = t.wish()
		}
	}
	return rollout.RequestWaitReason(now, string(t.Self))
}

// Begin commits that this machine restarts in its turn, or that its K3s does, and that no master is replaced meanwhile.
// It has not begun when the turn was taken back, or somebody else has written the record.
func (t *Turns) Begin(ctx context.Context, s *site.Snapshot, turn rollout.Lease) (begun bool, err error) {
	begun, err = s.CommitRollout(ctx, t.Ledger, rollout.BeginRestart{ID: string(t.Self), Fence: turn.Fence})
	if errors.Is(err, ledger.ErrRefused) {
		return false, nil
	}
	return begun, err
}

// AskForK3s tells the site whether K3s on this master waits for its turn.
func (t *Turns) AskForK3s(waits bool) {
	if t.asksForK3s.Swap(waits) != waits {
		t.Changed()
	}
}

// AsksForK3s tells whether it does. The machine restarts after it.
func (t *Turns) AsksForK3s() bool { return t.asksForK3s.Load() }

// SetSteady records whether K3s on this master has served for a while, and returns the previous value.
func (t *Turns) SetSteady(is bool) (was bool) { return t.steady.Swap(is) }

// Steady reports whether K3s on this master has served for a while.
func (t *Turns) Steady() bool { return t.steady.Load() }

func (t *Turns) wish() rollout.RestartRequest {
	if t.asksForK3s.Load() { // first, for it never waits for an image
		return rollout.RestartRequest{Kind: rollout.KindK3sRestart}
	}
	wish, _ := t.Wish()
	return wish
}

// Facts are what the coordinator needs to know of this node's restarts: what it asks for, and the fence of the turn from
// which it has returned. well says that the node is healthy in its role.
func (t *Turns) Facts(well bool) (wish rollout.RestartRequest, back uint64) {
	_, ends := t.Wish()
	wish = t.wish()
	if !well && wish.Kind != rollout.KindK3sRestart { // K3s gets no better before that restart
		return wish, 0
	}
	// The turn is read before K3s is asked for, which counts as away from before the decision says so.
	view, state, err := t.Decisions()
	turn := site.LeaseOf(view, t.Self)
	// This boot has returned from a turn in which it did not begin. A restart of K3s alone tries no image.
	returned := turn.Kind == rollout.KindK3sRestart || turn.Kind == rollout.KindReboot && ends != turn.Fence && t.Proved() ||
		turn.Kind == rollout.KindConfiguration && t.Configured(turn.Fence)
	if err == nil && turn.Started && returned && t.k3sIsBack(state) {
		return wish, turn.Fence
	}
	return wish, 0
}

// k3sIsBack tells whether nobody has to wait for K3s on this node.
func (t *Turns) k3sIsBack(state roles.State) bool {
	return t.Steady() || !state.Policy.Kubernetes || !state.Roles[t.Self].IsMaster()
}
