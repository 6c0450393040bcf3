// Package restarttest runs the restart controller against the real planner and a fake machine, so that each
// [restart.Handler] is tested through the whole sequence. Use it inside synctest.Test.
package restarttest

import (
	"context"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles/rollout"
)

// Rig is a restart controller and its surroundings. It fails the test if the controller applies a change or restarts
// anything without a started lease, unless the request needs none.
type Rig struct {
	*restart.Controller

	Recorder         controllertest.Agent
	StateDir, RunDir string
	// Proposer receives the controller's commits. It is the ledger by default.
	Proposer site.Proposer

	// These fields control the fake machine.
	HookError, RebootError error
	DrainTime              time.Duration
	Protected              []admin.ProtectedPod
	DrainFails             bool // although the API server is ready
	HasStartingReplicas    bool
	HoldsVIP               bool
	ImageOnTrial           bool
	NextImage              string

	// These fields record what the controller did.
	HookRuns, EtcdMoves int
	Cordoned            bool
	// Due is the restart that was requested from the fake machine and has not happened yet.
	Due restart.Scope

	t        *testing.T
	ledger   *sitetest.Ledger
	site     controller.SnapshotSource
	timers   rollout.StepTimers
	planned  time.Time
	unleased bool // the last Apply needed no lease
	crashIn  int  // the number of crash points to pass; negative for no crash
}

// New returns a rig for a site of one node. Call [Rig.StartAgent] next.
func New(t *testing.T, ledger *sitetest.Ledger, s controller.SnapshotSource) *Rig {
	return &Rig{
		StateDir: t.TempDir(), RunDir: t.TempDir(), Proposer: ledger,
		t: t, ledger: ledger, site: s, timers: rollout.StepTimers{}, planned: time.Now(), crashIn: -1,
	}
}

// Boot empties the run directory, as a boot does.
func (r *Rig) Boot() {
	require.NoError(r.t, os.RemoveAll(r.RunDir))
	require.NoError(r.t, os.Mkdir(r.RunDir, 0o700))
}

// StartAgent replaces the controller by a new one. Kinds that are not given have nothing to do.
func (r *Rig) StartAgent(kinds map[rollout.Kind]restart.Handler) {
	m, env := machine{r}, r.Recorder.Env(machine{r})
	checked := func(kind rollout.Kind) restart.Handler {
		if kinds[kind] == nil {
			return idleKind{}
		}
		return checkedKind{kinds[kind], r}
	}
	store := restart.OpenStore(r.StateDir, r.RunDir, env.Log)
	r.Due = restart.ScopeNone
	r.Controller = &restart.Controller{
		Env: env, Store: store, Host: m, Pods: m, Raft: r.ledger, VIP: m, Etcd: m, JoinedAt: time.Now(),
		Upgrade:       checked(rollout.KindUpgrade),
		Configuration: checked(rollout.KindConfiguration),
		K3s:           checked(rollout.KindK3sRestart),
		Reboot:        &restart.Reboot{Env: env, Store: store, Slots: m, Image: m, Configuration: m},
	}
}

// Snapshot returns the node's current snapshot.
func (r *Rig) Snapshot() *site.Snapshot {
	s, err := r.site.Snapshot()
	require.NoError(r.t, err)
	return s
}

// Lease returns the node's lease, or the zero value.
func (r *Rig) Lease() rollout.Lease {
	s := r.Snapshot()
	return s.RolloutState.Leases[string(s.Self)]
}

// Run reconciles once, and fails the test on an error.
func (r *Rig) Run() condition.List {
	r.t.Helper()
	result, err := r.Reconcile(r.t.Context(), r.Snapshot())
	require.NoError(r.t, err)
	if r.Lease().Started || result.Conditions.Has(condition.RebootPostponed) {
		require.Positive(r.t, result.Next, "the controller must poll while it waits")
	}
	return result.Conditions
}

// Plan commits the planner's next decisions, and returns the node's lease.
func (r *Rig) Plan() rollout.Lease {
	s, now := r.Snapshot(), time.Now()
	view := s.Rollout(now)
	view.Timers = r.timers
	r.timers.Advance(view, now.Sub(r.planned))
	r.planned = now
	if next := rollout.Next(view); len(next) > 0 {
		committed, err := s.CommitRollout(r.t.Context(), r.ledger, next...)
		require.NoError(r.t, err)
		require.True(r.t, committed)
	}
	return r.Lease()
}

// machine implements the controller's collaborators. There is a crash point before and after each effect.
type machine struct{ *Rig }

func (m machine) NextBoot(context.Context) string { return m.NextImage }
func (m machine) HasPassed() bool                 { return !m.ImageOnTrial }
func (m machine) OnTrial() bool                   { return false }

func (m machine) IsHandingOver(*site.Snapshot) bool { return m.HoldsVIP }

func (m machine) Propose(ctx context.Context, txn decisions.Txn) (index uint64, err error) {
	m.effect(func() { index, err = m.Proposer.Propose(ctx, txn) })
	return index, err
}

func (m machine) RunRestartHook(context.Context) error {
	m.effect(func() { m.HookRuns++ })
	return m.HookError
}

func (m machine) MoveLeader(context.Context) error {
	m.effect(func() { m.EtcdMoves++ })
	return nil
}

func (m machine) Drain(_ context.Context, s *site.Snapshot, state *admin.DrainState) condition.Condition {
	if state.Start.IsZero() {
		state.Start = time.Now()
	}
	m.effect(func() { m.Cordoned = true })
	state.Protected = slices.DeleteFunc(slices.Clone(m.Protected), func(p admin.ProtectedPod) bool {
		return p.IsJob && state.IsRollback
	})
	switch elapsed := time.Since(state.Start); {
	case elapsed < m.DrainTime:
		return condition.TypeRestartPending.Pending("The node is draining.")
	case m.DrainFails && state.MustSucceed:
		return condition.DrainFailed.New("error", "read /api/v1/pods: unexpected EOF")
	case len(state.Protected) > 0 && elapsed < s.Settings.DrainTimeout.Limit():
		return condition.DrainAwaitsBudget.New("pod", state.Protected[0].Name, "budget", state.Protected[0].Budget)
	}
	return condition.Condition{}
}

func (m machine) Uncordon(context.Context, *site.Snapshot) error {
	if m.Cordoned {
		m.effect(func() { m.Cordoned = false })
	}
	return nil
}

func (m machine) ReplicasStarting(context.Context, *site.Snapshot) bool { return m.HasStartingReplicas }

func (m machine) Reboot(context.Context) error {
	if m.RebootError != nil {
		return m.RebootError
	}
	m.accept(restart.ScopeMachine)
	return nil
}

func (m machine) RestartAgent(context.Context) error {
	m.accept(restart.ScopeAgent)
	return nil
}

func (m machine) accept(scope restart.Scope) {
	require.True(m.t, m.unleased || m.Lease().Started, "a restart without a started lease")
	m.effect(func() { m.Due = scope })
}

// checkedKind adds crash points to a handler, and checks its lease.
type checkedKind struct {
	restart.Handler
	rig *Rig
}

func (k checkedKind) Prepare(
	ctx context.Context, s *site.Snapshot, lease rollout.Lease,
) (wait condition.Condition, err error) {
	k.rig.effect(func() { wait, err = k.Handler.Prepare(ctx, s, lease) })
	return wait, err
}

func (k checkedKind) Apply(
	ctx context.Context, s *site.Snapshot, lease rollout.Lease,
) (scope restart.Scope, err error) {
	k.rig.unleased = k.Request().Unleased
	if held := k.rig.Lease(); !k.rig.unleased {
		require.True(k.rig.t, held.Started && held.Fence == lease.Fence, "Apply without a started lease")
	}
	k.rig.effect(func() { scope, err = k.Handler.Apply(ctx, s, lease) })
	return scope, err
}

// idleKind never needs a restart.
type idleKind struct{ restart.Handler }

func (idleKind) Request() restart.Request { return restart.Request{} }
func (idleKind) Settled() bool            { return true }
