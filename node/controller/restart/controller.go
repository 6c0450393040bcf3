package restart

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Controller drains and restarts the node under a lease, for upgrades, reboots, configurations and K3s. It observes,
// calls step, and performs the action that step returns.
type Controller struct {
	controller.Env

	Store *Store
	// The kinds of restart that other components implement.
	Upgrade, Configuration, K3s Handler
	Reboot                      *Reboot

	Host Host
	Pods Drainer
	Raft Raft
	VIP  interface {
		IsHandingOver(s *site.Snapshot) bool
	}
	Etcd interface {
		MoveLeader(ctx context.Context) error
	}
	// JoinedAt is when this agent joined the site, or returned to it.
	JoinedAt time.Time

	reassignment reassignment

	// Only Reconcile uses these fields.
	preparation  preparation
	attempts     attempts
	abandoned    condition.Condition // why the last reboot request was dropped
	readySince   time.Time           // zero unless the node is ready after its restart
	healthySince time.Time           // zero unless it has also passed its health check
	postponed    postponement
	hookFailure  condition.Condition // it outlasts the lease
	hookTriedAt  time.Time

	budgetsIgnoredAt atomic.Pointer[time.Time] // set by `muster node reboot --ignore-budgets`
	cancelled        atomic.Bool               // `muster node reboot --cancel` has yet to end the postponement

	mu     sync.Mutex
	status status
}

// Host is the machine and its service manager.
type Host interface {
	// RunRestartHook runs the cloud-config's stage muster.restart.
	RunRestartHook(ctx context.Context) error
	Reboot(ctx context.Context) error
	RestartAgent(ctx context.Context) error
}

// Raft controls this node's Raft participation. *ledger.Ledger implements it.
type Raft interface {
	site.LedgerReader
	Status() ledger.Status
	IsLeader() bool
	Voters() []peer.ID
	TransferLeadership(ctx context.Context, to peer.ID) error
}

// attempts tracks the calls that restart the machine or the agent.
type attempts struct {
	announcedAt  time.Time
	acceptedAt   time.Time
	failingSince time.Time
	err          error
}

// status is the controller's part of the node's facts.
type status struct {
	drained, completed, soaked uint64 // fences
	// upgradeProblem is why the node does not use its lease for an upgrade.
	upgradeProblem condition.Condition
	budgetProblem  condition.Condition
}

// pollInterval is the time between two runs while the sequence waits for something.
const pollInterval = 5 * time.Second

// errOutdated aborts a reconciliation whose snapshot was outdated. The next snapshot shows what has happened.
var errOutdated = errors.New("the rollout record has changed")

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.IsFounded() { // the copy of the ledger is still empty, which does not mean that the lease is gone
		return controller.Result{}, nil
	}
	if c.cancelled.Swap(false) {
		c.postponed = postponement{}
	}
	if isDue := s.State.Reassignments.Due.ID == s.Self; c.reassignment.isDue.Swap(isDue) != isDue {
		c.Changed()
	}
	c.retryHook(ctx, s)
	wait, err := c.advance(ctx, s)
	current := c.Store.get().state
	c.updateStatus(ctx, s, current, wait, err)
	if !current.keepsCordon() {
		err = errors.Join(err, c.Pods.Uncordon(ctx, s))
	}
	result := controller.Result{Conditions: c.conditions(s, current, wait)}
	if err != nil || c.isWaiting(s, current) {
		result.Next = pollInterval
	}
	if len(s.Settings.Gates) > 0 { // every node shows the gate that holds up the site
		if gate := s.Rollout(time.Now()).Gate; gate.Code == condition.WaitingForGate {
			result.Conditions = append(result.Conditions, gate)
		}
	}
	return result, err
}

// isWaiting reports whether time alone can give the controller work. A new request or lease wakes the loop.
func (c *Controller) isWaiting(s *site.Snapshot, current state) bool {
	inProgress := current != state{} || c.observe(s).unleased != ""
	isPostponed := !c.currentStatus().budgetProblem.IsZero()
	return inProgress || isPostponed || len(s.Settings.Gates) > 0
}

// advance takes steps until none is left, or an action fails or has to wait.
func (c *Controller) advance(ctx context.Context, s *site.Snapshot) (wait condition.Condition, err error) {
	var (
		last          action
		triedUnleased bool
		unleasedErr   error // it must not stop the sequence: a full disk would prevent a reboot
	)
	defer func() { err = errors.Join(err, unleasedErr) }()
	for ctx.Err() == nil {
		current, o := c.Store.get().state, c.observe(s)
		o.last = last
		if triedUnleased {
			o.unleased = ""
		}
		next, act := step(current, o)
		if next == current && act == actionNone {
			break
		}
		if next.Pending == ScopeNone && act != actionAbandonReboot {
			c.attempts = attempts{}
		}
		switch act {
		case actionPrepare:
			wait, err = c.prepare(ctx, s, o.lease)
		case actionCommit:
			err = c.commit(ctx, s, o.lease)
		case actionApply:
			next.Pending, err = c.handler(o.lease.Kind).Apply(ctx, s, o.lease)
		case actionApplyUnleased:
			triedUnleased = true
			next.Pending, unleasedErr = c.handler(o.unleased).Apply(ctx, s, rollout.Lease{})
		case actionRestart:
			wait, err = c.restart(ctx, current)
		case actionAbandonReboot:
			err = c.abandonReboot()
		case actionCorrectK3s:
			err = c.correctK3s(ctx, s, o.lease)
		}
		if errors.Is(err, errOutdated) {
			return wait, nil
		}
		if err != nil || !wait.IsZero() {
			return wait, err
		}
		if err := c.Store.setState(next); err != nil {
			return wait, err
		}
		last = act
	}
	return condition.Condition{}, ctx.Err()
}

// handler returns the handler for a kind of restart. If the kind is known only to a newer version, the node releases
// the lease without restarting, as it would after a completed reboot.
func (c *Controller) handler(kind rollout.Kind) Handler {
	switch kind {
	case rollout.KindUpgrade:
		return c.Upgrade
	case rollout.KindConfiguration:
		return c.Configuration
	case rollout.KindK3sRestart:
		return c.K3s
	case rollout.KindReassignment:
		return &c.reassignment
	}
	return c.Reboot
}

// request returns the one request that the node publishes. K3s goes first, because its restart may be what the node
// needs to become healthy. A reboot may wait days for the maintenance window, so it does not hold up a configuration that
// needs none.
func (c *Controller) request() rollout.RestartRequest {
	order := []Handler{c.K3s, c.Reboot, c.Configuration}
	if !c.Configuration.Request().Reboots && !c.Reboot.Request().Now {
		order = []Handler{c.K3s, c.Configuration, c.Reboot}
	}
	for _, kind := range append(order, &c.reassignment) {
		if r := kind.Request(); !r.IsZero() && !r.Unleased {
			return r.RestartRequest
		}
	}
	return rollout.RestartRequest{}
}

func (c *Controller) observe(s *site.Snapshot) observation {
	own, _ := s.Facts(s.Self)
	runsK3sServer := s.State.Policy.Kubernetes && s.IsMaster()
	o := observation{
		lease: s.RolloutState.Leases[string(s.Self)], ready: own.IsAvailable(),
		k3sStable: !runsK3sServer || c.K3s.Settled(), onTrial: !c.Reboot.Settled(),
	}
	// Settled is read before the requests, so that a handler that has just settled is seen with its new request.
	o.settled = c.handler(o.lease.Kind).Settled()
	o.request = c.request().Subject
	o.blocked = o.lease.Fence != 0 && !o.lease.Started && !c.blocker(s, o.lease).IsZero()
	for _, kind := range []Handler{c.Upgrade, c.Configuration} {
		if r := kind.Request(); r.Unleased {
			o.unleased = r.Kind
		}
	}
	if !c.attempts.failingSince.IsZero() {
		o.failingFor = time.Since(c.attempts.failingSince)
	}
	return o
}

// blocker returns why the node must not start a lease that it holds.
func (c *Controller) blocker(s *site.Snapshot, lease rollout.Lease) condition.Condition {
	isK3s := lease.Kind == rollout.KindK3sRestart
	// Let a replacement master restart K3s. If it has a wrong K3s setting, it could otherwise never complete the
	// replacement.
	finishesReplacement := isK3s && isJoiningSuccessor(s.State, s.Self)
	hasFailedElsewhere := s.RolloutState.Failure(lease.Subject).Node != ""
	switch {
	case isK3s && !c.Raft.Status().HasQuorum:
		return condition.RestartAwaitsQuorum.New()
	case s.State.IsReplacingMaster() && !finishesReplacement: // it was decided at the same time as the lease
		return condition.TypeRestartPending.Pending("The restart is waiting until the replacement of a master is complete.")
	case lease.Kind == rollout.KindReboot && (s.IsCoordinator() || hasFailedElsewhere):
		return c.waitReason(s) // a coordinator may have granted its own lease before another master was lost
	}
	return condition.Condition{}
}

// isJoiningSuccessor reports whether a node replaces a master that has already left the cluster.
func isJoiningSuccessor(state roles.State, id roles.NodeID) bool {
	r := state.Replacement
	return r != nil && r.Step == roles.StepJoin && r.Successor == id
}

// waitReason returns why the coordinator would not grant the node's request now.
func (c *Controller) waitReason(s *site.Snapshot) condition.Condition {
	view := s.Rollout(time.Now())
	for _, m := range view.Machines {
		if m.ID == string(s.Self) {
			m.Request = c.request() // it may not be published yet
		}
	}
	return rollout.RequestWaitReason(view, string(s.Self))
}

func (c *Controller) prepare(ctx context.Context, s *site.Snapshot, lease rollout.Lease) (condition.Condition, error) {
	kind := c.handler(lease.Kind)
	if lease.Kind == rollout.KindReboot { // do not evict pods for a lease that is about to be returned
		if wait, err := kind.Prepare(ctx, s, lease); err != nil || !wait.IsZero() {
			return wait, err
		}
	}
	if c.preparation.fence != lease.Fence { // pods may have returned since the previous lease
		c.preparation = preparation{fence: lease.Fence, start: time.Now()}
	}
	if c.VIP.IsHandingOver(s) && time.Since(c.preparation.start) < vipHandoverTimeout {
		return condition.TypeRestartPending.Pending(
			"The restart is waiting until the virtual IP has moved to another master."), nil
	}
	if lease.Kind == rollout.KindUpgrade || kind.Request().Reboots {
		if wait := c.prepareReboot(ctx, s); !wait.IsZero() {
			return wait, nil
		}
	}
	return kind.Prepare(ctx, s, lease)
}

// commit starts the lease, provided that it was not withdrawn and no master is being replaced.
func (c *Controller) commit(ctx context.Context, s *site.Snapshot, lease rollout.Lease) error {
	ok, err := s.CommitRollout(ctx, c.Ledger, rollout.BeginRestart{ID: string(s.Self), Fence: lease.Fence})
	if err != nil && !errors.Is(err, ledger.ErrRefused) {
		return fmt.Errorf("mark the restart lease as started: %w", err)
	}
	if !ok {
		return errOutdated
	}
	return nil
}

// restart requests the pending restart, and repeats the request after [RetryInterval] if this process is still alive.
func (c *Controller) restart(ctx context.Context, current state) (condition.Condition, error) {
	a := &c.attempts
	wait, restart := condition.TypeRestartPending.Pending(
		"The agent is restarting to load a new configuration."), c.Host.RestartAgent
	if current.Pending == ScopeMachine {
		wait, restart = condition.Rebooting.New(), c.Host.Reboot
	}
	if time.Since(a.acceptedAt) < RetryInterval {
		return wait, nil
	}
	if current.Pending == ScopeMachine && time.Since(a.announcedAt) >= RetryInterval {
		a.announcedAt = time.Now()
		c.announceReboot(current.Subject.Kind)
	}
	if a.err = restart(ctx); a.err != nil {
		if a.failingSince.IsZero() {
			a.failingSince = time.Now()
		}
		return condition.Condition{}, a.err
	}
	a.acceptedAt, a.failingSince = time.Now(), time.Time{}
	return wait, nil
}

func (c *Controller) announceReboot(kind rollout.Kind) {
	event := "reboot"
	if kind == rollout.KindUpgrade {
		event = "rollout"
	}
	c.Log.Info("rebooting", "lease", kind)
	c.Event(event, "the node is rebooting", rebootReason(kind))
}

// rebootReason returns the reason of the event that announces a reboot. kind is empty if the node has no lease.
func rebootReason(kind rollout.Kind) string {
	switch kind {
	case rollout.KindUpgrade:
		return "to boot the rollout's OS image"
	case rollout.KindConfiguration:
		return "to apply a configuration"
	case rollout.KindReboot:
		return "a reboot was requested"
	default:
		return ""
	}
}

// abandonReboot drops a reboot request that cannot be carried out, so that the node releases its lease.
func (c *Controller) abandonReboot() error {
	c.abandoned = condition.RebootFailed.New("error", c.attempts.err)
	c.Event("reboot", "the reboot failed and was abandoned", c.attempts.err.Error())
	defer c.Changed()
	return c.Store.update(func(r *record) error {
		r.Reboot, r.Pending = rollout.RestartRequest{}, ScopeNone
		return nil
	})
}

// correctK3s restarts K3s under a lease that the node has already started for another kind of restart. A quorum must
// first confirm that lease.
func (c *Controller) correctK3s(ctx context.Context, s *site.Snapshot, lease rollout.Lease) error {
	if !c.Raft.Status().HasQuorum {
		return nil
	}
	if _, err := c.K3s.Prepare(ctx, s, lease); err != nil {
		return err
	}
	if err := site.UnchangedCheck(c.Raft, s.View, roles.KeyRollout)(ctx); err != nil {
		return fmt.Errorf("confirm the restart lease: %w", err)
	}
	_, err := c.K3s.Apply(ctx, s, lease)
	return err
}

// conditions describes the node's position in the sequence. wait is what the last action waits for.
func (c *Controller) conditions(s *site.Snapshot, current state, wait condition.Condition) condition.List {
	if !c.Store.RebootRequest().IsZero() {
		c.abandoned = condition.Condition{}
	}
	list, request := c.abandoned.List(), c.request()
	switch wait := condition.First(wait, c.hookFailure, c.postponement()); {
	case !wait.IsZero():
		return append(list, wait)
	case current.Phase.isOneOf(granted, prepared):
		return append(list, c.blocker(s, s.RolloutState.Leases[string(s.Self)]).List()...)
	case request.Kind == rollout.KindK3sRestart && !c.Raft.Status().HasQuorum:
		return append(list, condition.RestartAwaitsQuorum.New())
	case current.Phase.isOneOf(restarted, healthy) && len(list) == 0:
		return condition.RestartRecovering.New().List()
	case current.Phase == requested:
		return append(append(list, queued(request.Subject)), c.waitReason(s).List()...)
	}
	return list
}

func queued(subject rollout.Subject) condition.Condition {
	return condition.RestartQueued.New("kind", subject.Kind)
}

// updateStatus derives the node's facts from the outcome of a reconciliation.
func (c *Controller) updateStatus(
	ctx context.Context, s *site.Snapshot, current state, wait condition.Condition, err error,
) {
	next := status{budgetProblem: condition.First(c.hookFailure, c.budgetProblem(wait))}
	if wait.Code == condition.RestartAwaitsWorkloads {
		next.drained = current.Fence
	}
	o := c.observe(s)
	hasRestarted := current.Phase.isOneOf(restarted, healthy) && current.Pending == ScopeNone
	isHealthy := hasRestarted && current.Phase == healthy && o.isHealthy()
	readyFor := trackDuration(&c.readySince, hasRestarted && o.ready)
	healthyFor := trackDuration(&c.healthySince, isHealthy)
	if isHealthy && !c.awaitsReplicas(ctx, s, current) {
		next.completed = current.Fence
	}
	if current.Subject.Kind == rollout.KindUpgrade {
		// The health check is the first part of the soak, unless the node has stopped being ready since.
		strategy := s.Settings.Strategy
		if min(readyFor, strategy.HealthCheckDuration()+healthyFor) >= strategy.Soak {
			next.soaked = next.completed
		}
		switch {
		case current.Phase.isOneOf(granted, prepared):
			next.upgradeProblem = wait
		case current.Phase == committed && err != nil:
			next.upgradeProblem = condition.TypeUpdateUnavailable.Warning(
				"The staged image could not be selected for the next boot: {error}.", "error", err)
		}
	}

	c.mu.Lock()
	before := c.status
	c.status = next
	c.mu.Unlock()
	sameFences := before.drained == next.drained && before.completed == next.completed && before.soaked == next.soaked
	sameProblems := before.upgradeProblem.Equal(next.upgradeProblem) && before.budgetProblem.Equal(next.budgetProblem)
	if !sameFences || !sameProblems {
		c.Changed()
	}
}

// trackDuration returns for how long a condition has been true in every call. It keeps the start of that time in since.
func trackDuration(since *time.Time, isTrue bool) time.Duration {
	if !isTrue {
		*since = time.Time{}
		return 0
	}
	if since.IsZero() {
		*since = time.Now()
	}
	return time.Since(*since)
}

func (c *Controller) currentStatus() status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.status
}

// ReportFacts adds the node's restart request, and the fencing token of the last lease that it completed. f.Ready must
// already be set. A result cannot carry them: the handlers change their requests between runs, and a lease must never
// be published as completed with an outdated request or readiness.
func (c *Controller) ReportFacts(f *site.Facts) {
	current := c.currentStatus()
	f.RestartRequest = c.request()
	f.Rollout.DrainedFence = current.drained
	if f.IsAvailable() || f.RestartRequest.Kind == rollout.KindK3sRestart {
		f.CompletedFence, f.Rollout.SoakedFence = current.completed, current.soaked
	}
	f.Rollout.Problem, f.BudgetProblem = current.upgradeProblem, current.budgetProblem
}
