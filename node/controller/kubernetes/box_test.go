package kubernetes

import (
	"context"
	"log/slog"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// box adds a fake K3s and the controllers that restart it to a site of one master.
type box struct {
	*controllertest.Box
	t       *testing.T
	k3s     *madeUpK3s
	turns   *restart.Turns
	rollout *coordinator.Rollout
	own     *Kubernetes
	// wish and fence are what the machine asks for, proved whether its image is good.
	wish   rollout.RestartRequest
	fence  uint64
	proved bool
}

func newBox(t *testing.T) *box {
	b := &box{
		Box: controllertest.NewBox(t), t: t, proved: true,
		k3s: &madeUpK3s{state: k3s.State{Running: true, Serving: true, NodeReady: true}},
	}
	log := slog.New(slog.DiscardHandler)
	name := func(roles.NodeID) string { return "box" }
	event := func(string, string, string) {}
	b.turns = &restart.Turns{
		Ledger: b.Ledger, Wish: func() (rollout.RestartRequest, uint64) { return b.wish, b.fence },
		Proved: func() bool { return b.proved }, Decisions: b.Watch.Decisions, Self: b.Self,
		Changed: func() {},
	}
	b.rollout = &coordinator.Rollout{Ledger: b.Ledger, Event: event, Log: log}
	b.own = &Kubernetes{
		Yield:  func(context.Context) error { return nil },
		Ledger: b.Ledger, Distro: b.k3s, Turns: b.turns, Name: name, Event: event, Changed: func() {}, Log: log,
	}
	return b
}

// publish publishes the current state of the machine and its K3s.
func (b *box) publish() {
	b.t.Helper()
	b.Publish(func(f *site.Facts) {
		f.RestartRequest, f.CompletedFence = b.turns.Facts(true)
		now := b.k3s.State()
		f.Kubernetes.Serving, f.Kubernetes.NodeReady = now.Serving, now.NodeReady
	})
}

// decide has the coordinator look at whose turn it is.
func (b *box) decide() rollout.Lease {
	b.t.Helper()
	b.publish()
	_, err := b.rollout.Run(b.t.Context(), b.Now())
	require.NoError(b.t, err)
	return b.Now().RolloutState.Leases[string(b.Self)]
}

// restart has K3s's controller look whether it is to restart, and returns what that waits for.
func (b *box) restart() string {
	b.t.Helper()
	waits, err := b.own.restart(b.t.Context(), b.Now(), k3s.Spec{})
	require.NoError(b.t, err)
	b.turns.AskForK3s(waits != "")
	b.own.watch()
	return waits
}

// madeUpK3s is restarted when a spec allows that.
type madeUpK3s struct {
	k3s.Distro
	state k3s.State
	specs []k3s.Spec
	err   error // of Apply
	fails error // of what is done to its data
	// restored are the snapshots that it was given.
	restored []string
}

func (m *madeUpK3s) State() k3s.State { return m.state }

func (m *madeUpK3s) Apply(_ context.Context, spec k3s.Spec) error {
	m.specs = append(m.specs, spec)
	if spec.MayStop {
		m.state.Outdated = ""
	}
	return m.err
}

func (m *madeUpK3s) restarts() int {
	return len(slices.DeleteFunc(slices.Clone(m.specs), func(s k3s.Spec) bool { return !s.MayStop }))
}

func (m *madeUpK3s) Restore(_ context.Context, _ k3s.Spec, snapshot string) error {
	m.restored = append(m.restored, snapshot)
	return m.fails
}

func (m *madeUpK3s) Accept() error {
	m.state.Datastore.Trial = false
	return nil
}

func (m *madeUpK3s) Flush() error                                 { return nil }
func (m *madeUpK3s) Stop(context.Context) error                   { m.state = k3s.State{}; return m.fails }
func (m *madeUpK3s) ResetCluster(context.Context, k3s.Spec) error { return m.fails }
func (m *madeUpK3s) Wipe(context.Context, bool) (string, error)   { return "", m.fails }
