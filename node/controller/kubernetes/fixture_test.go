package kubernetes

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// fixture adds a fake K3s and the controllers that restart it to a site of one master.
type fixture struct {
	*controllertest.SingleNodeSite
	t       *testing.T
	k3s     *fakeK3s
	leases  *restart.LeaseClient
	rollout *coordinator.Rollout
	own     *Controller
	// request and fence are what the machine asks for, proved whether its image is good.
	request rollout.RestartRequest
	fence   uint64
	passed  bool
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{
		SingleNodeSite: controllertest.NewSingleNodeSite(t), t: t, passed: true,
		k3s: &fakeK3s{state: k3s.State{Running: true, Serving: true, NodeReady: true}},
	}
	f.leases = &restart.LeaseClient{
		Ledger: f.Ledger, Request: func() (rollout.RestartRequest, uint64) { return f.request, f.fence },
		AssessmentPassed: func() bool { return f.passed }, Decisions: f.Watch.Decisions, Self: f.Self,
		Changed: func() {},
	}
	f.rollout = &coordinator.Rollout{Env: controllertest.Env(f.Ledger)}
	f.own = &Controller{
		MoveEtcdLeader: func(context.Context) error { return nil },
		Env:            controllertest.Env(f.Ledger), Replica: f.Ledger, Distro: f.k3s, Leases: f.leases,
	}
	return f
}

// publish publishes the current state of the machine and its K3s.
func (b *fixture) publish() {
	b.t.Helper()
	b.Publish(func(f *site.Facts) {
		f.RestartRequest, f.CompletedFence = b.leases.Facts(true)
		now := b.k3s.State()
		f.Kubernetes.Serving, f.Kubernetes.NodeReady = now.Serving, now.NodeReady
	})
}

// decide has the coordinator look at whose turn it is.
func (f *fixture) decide() rollout.Lease {
	f.t.Helper()
	f.publish()
	_, err := f.rollout.Reconcile(f.t.Context(), f.Snapshot())
	require.NoError(f.t, err)
	return f.Snapshot().RolloutState.Leases[string(f.Self)]
}

// restart has K3s's controller look whether it is to restart, and returns what that waits for.
func (f *fixture) restart() string {
	f.t.Helper()
	waiting, err := f.own.restart(f.t.Context(), f.Snapshot(), k3s.Spec{})
	require.NoError(f.t, err)
	f.leases.SetK3sRequested(waiting != "")
	f.own.trackStability()
	return waiting
}

// fakeK3s is restarted when a spec allows that.
type fakeK3s struct {
	k3s.Distro
	state k3s.State
	specs []k3s.Spec
	err   error // of Apply
	fails error // of what is done to its data
	// restored are the snapshots that it was given.
	restored []string
}

func (m *fakeK3s) State() k3s.State { return m.state }

func (m *fakeK3s) Apply(_ context.Context, spec k3s.Spec) error {
	m.specs = append(m.specs, spec)
	if spec.AllowRestart {
		m.state.RestartReason = condition.Condition{}
	}
	return m.err
}

func (m *fakeK3s) restarts() int {
	return len(slices.DeleteFunc(slices.Clone(m.specs), func(s k3s.Spec) bool { return !s.AllowRestart }))
}

func (m *fakeK3s) Restore(_ context.Context, _ k3s.Spec, snapshot string) error {
	m.restored = append(m.restored, snapshot)
	return m.fails
}

func (m *fakeK3s) CommitUpgrade() error {
	m.state.Datastore.OnTrial = false
	return nil
}

func (m *fakeK3s) Sync() error                                  { return nil }
func (m *fakeK3s) Stop(context.Context) error                   { m.state = k3s.State{}; return m.fails }
func (m *fakeK3s) ResetCluster(context.Context, k3s.Spec) error { return m.fails }
func (m *fakeK3s) Wipe(context.Context, bool) (string, error)   { return "", m.fails }
