package kubernetes

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/controller/restart/restarttest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// fixture adds a fake K3s and the controllers that restart it to a site of one master.
type fixture struct {
	*controllertest.SingleNodeSite
	t   *testing.T
	k3s *fakeK3s
	rig *restarttest.Rig
	own *Controller
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{
		SingleNodeSite: controllertest.NewSingleNodeSite(t), t: t,
		k3s: &fakeK3s{state: k3s.State{Running: true, Serving: true, NodeReady: true}},
	}
	f.rig = restarttest.New(t, f.Ledger, f.Watch)
	f.startAgent()
	return f
}

func (f *fixture) startAgent() {
	env := controllertest.Env(f.Ledger)
	f.own = &Controller{Env: env, Replica: f.Ledger, Distro: f.k3s, Restarter: &Restarter{Env: env}}
	f.rig.StartAgent(map[rollout.Kind]restart.Handler{rollout.KindK3sRestart: f.own.Restarter})
	f.own.Restarter.Etcd = f.rig.Etcd
}

// publish publishes the current state of the machine and its K3s.
func (f *fixture) publish() {
	f.t.Helper()
	f.Publish(func(facts *site.Facts) {
		f.rig.ReportFacts(facts)
		now := f.k3s.State()
		facts.Kubernetes.Serving, facts.Kubernetes.NodeReady = now.Serving, now.NodeReady
	})
}

// decide runs the coordinator, and returns the node's lease.
func (f *fixture) decide() rollout.Lease {
	f.t.Helper()
	f.publish()
	return f.rig.Plan()
}

// runK3s runs the part of the K3s controller that restarts K3s.
func (f *fixture) runK3s() {
	f.t.Helper()
	before := f.k3s.restarts()
	needed, err := f.own.restartIfPermitted(f.t.Context(), f.Snapshot(), k3s.Spec{})
	require.NoError(f.t, err)
	require.True(f.t, f.k3s.restarts() == before || f.rig.Lease().Started, "K3s was stopped without a started lease")
	f.own.Restarter.observe(needed, f.k3s.State())
}

// reconcile runs both controllers until a permit would be used, and returns the restart controller's codes.
func (f *fixture) reconcile() []condition.Code {
	f.t.Helper()
	f.runK3s()
	f.rig.Run()
	f.runK3s()
	return f.rig.Run().Codes()
}

// fakeK3s restarts when a spec allows it.
type fakeK3s struct {
	k3s.Distro
	state k3s.State
	specs []k3s.Spec
	err   error // returned by Apply
	fails error // returned by operations on its data
	// restored lists the snapshots that were restored.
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
