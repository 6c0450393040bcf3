package configuration

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Controller applies a new configuration, or requests the restart that it needs. It compares the machine's configuration
// with the one that it should have, so a machine that was off catches up by itself. It is the [restart.Handler] for
// configurations. After the restart, [assessment.ConfigAssessor] assesses the change.
type Controller struct {
	controller.Env

	Store   *trial.Store
	Reader  *trial.Planner
	Secrets Secrets
	Node    Node
	// Files is nil on a package installation.
	Files  Files
	Stages Stages
	// JoinedAt is when this agent joined the site, or returned to it.
	JoinedAt time.Time

	busy    sync.Mutex // serialises Reconcile, Prepare and Apply, and guards the fields up to mu
	planKey string     // identifies the input of plan, planErr and dropped
	plan    trial.Plan
	planErr error
	dropped string // see [trial.Version.Dropped]
	keysOf  string // identifies the last successful call of advanceKeys
	// installed caches the version of the file on a machine that never applied a configuration, because computing its
	// Name requires a YAML parse.
	installed trial.Version
	// unapplied caches the result of findUnapplied. It is nil if a configuration was applied since.
	unapplied *condition.Condition
	readyAt   time.Time // when the node was last seen ready, or else first seen

	mu     sync.Mutex
	status status
}

// Secrets opens the site's configurations; *member.Secrets implements it.
type Secrets interface {
	// Configuration returns the text in one of the ledger's configuration slots, or the zero value while it is not
	// encrypted for this node.
	Configuration(view decisions.View, slot string, isMaster bool) (trial.Document, error)
}

// Files manages what the configuration's steps have created; bootstage.Machine implements it.
type Files interface {
	// Sync applies what needs no reboot: the files of K3s, users and SSH keys. If that fails, it rolls back a
	// configuration on trial.
	Sync(context.Context) (rolledBack bool, err error)
	// AdvanceKeys applies only the SSH keys of the next configuration, until it is called with nil.
	AdvanceKeys(ctx context.Context, next *config.Config) error
	// Outdated returns the files, units and users that should have been removed or changed.
	Outdated() ([]string, error)
}

// Stages knows the stages that the agent runs once per boot.
type Stages interface {
	// Superseded returns the stages that have run in this boot with other steps than the configuration's.
	Superseded(*config.Config) []string
}

// Node is what the controller needs to know about the rest of the node.
type Node interface {
	// IsFirstK3sStart reports whether K3s has never run on this node. If so, the site does not depend on the node yet.
	IsFirstK3sStart() bool
	// IsK3sDown reports whether K3s on this master is not serving, although it has had time to start. Without this check,
	// masters that all need a corrected configuration would wait for each other forever.
	IsK3sDown() bool
	// ReachablePeers returns the IDs of the members that have a path to this node.
	ReachablePeers() []string
	// ProbeDNS reports whether this machine's resolver answers.
	ProbeDNS(context.Context) bool
	// FindRouter returns the address family whose default router answers, as in [trial.Options].
	FindRouter(context.Context) string
	// RecentRelays returns the keys of the relays at which this node is registered, or was just before.
	RecentRelays() []string
	// PassingChecks returns the health checks that pass on this node, and that a configuration can break.
	PassingChecks() []string
}

// status is the result of the last evaluation.
type status struct {
	facts   rollout.ConfigurationStatus
	request restart.Request
	settled bool // no configuration is on trial
}

// candidate is a configuration that this machine should apply.
type candidate struct {
	trial.Document
	text trial.Version
	name string // for events
	plan trial.Plan
	// isRevert marks the previous revision, because the machine's own has broken a workload.
	isRevert bool
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	c.busy.Lock()
	defer c.busy.Unlock()
	want, err := c.evaluate(ctx, s)
	if want == nil {
		own := c.currentStatus().facts
		result := controller.Result{Conditions: own.Dropped.List()}
		if code := own.Unapplied.Code; code == condition.ConfigFilesOutdated || code == condition.ConfigEdited {
			result.Conditions = append(result.Conditions, own.Unapplied)
		}
		return result, err
	}
	waiting := condition.TypeRolloutProgressing.Pending(
		"The configuration {id} is not applied yet. It needs a restart (scope: {scope}).",
		"id", want.text.ID(), "scope", want.plan.Restart).List()
	return controller.Result{Conditions: waiting}, nil
}

// evaluate updates the status, and returns the configuration that waits for a restart, if there is one. It applies or
// rejects any other.
func (c *Controller) evaluate(ctx context.Context, s *site.Snapshot) (*candidate, error) {
	state, err := c.Store.Read()
	if err != nil {
		return nil, err
	}
	if state.Trial != nil {
		c.setStatus(c.trialStatus(state.Trial.Version))
		return nil, nil
	}
	c.recordStartupTime(ctx, s)
	current := state.Current()
	if state.File == "" {
		if current, err = c.initialText(); err != nil {
			return nil, err
		}
	}
	next := status{settled: true, facts: rollout.ConfigurationStatus{ID: current.ID()}}
	want, hasCandidate, err := c.nextCandidate(s, state, current)
	isCurrent := current.Revision == s.Configuration.TargetRevision().ID()
	if err == nil && isCurrent && !hasCandidate {
		c.advanceKeys(ctx, current, nil)
	}
	next.facts.Unapplied = c.findUnapplied()
	if current.IsEdited {
		next.facts.Unapplied = condition.ConfigEdited.New()
	}
	if current.Dropped != "" {
		next.facts.Dropped = condition.ConfigKeysDropped.New("keys", current.Dropped)
	}
	if own, _ := s.Facts(s.Self); own.Ready || c.readyAt.IsZero() {
		c.readyAt = time.Now()
	}
	next.facts.NeedsRepair = time.Since(c.readyAt) >= startDeadline
	if r := state.Rejected; r != nil {
		next.facts.Rejected, next.facts.RejectReason = r.Version.ID(), r.Reason
	}
	defer func() { c.setStatus(next) }()

	if err != nil || !hasCandidate {
		return nil, err
	}
	if want.isRevert { // a key that the failed revision has removed stays removed
		c.advanceKeys(ctx, want.text, c.Reader.Applied())
	}
	want.plan, err = c.compare(ctx, s, want, current)
	want.text.Dropped = c.dropped
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		return nil, c.reject(want, err)
	case want.plan.Restart == config.RestartNone:
		return nil, c.applyLive(ctx, want)
	}
	if !want.isRevert {
		c.advanceKeys(ctx, want.text, want.plan.Config)
	}
	next.facts.RestartScope = want.plan.Restart.String()
	next.request.Subject = rollout.Configuration(want.text.ID())
	next.request.Reboots = want.plan.Restart == config.RestartMachine
	// A brief outage does not count: another master's trial of the same configuration can cause one.
	isDown := c.Node.IsK3sDown() && next.facts.NeedsRepair
	mayCorrectK3s := want.plan.Restart <= config.RestartK3s && isDown
	next.request.Unleased = c.Node.IsFirstK3sStart() || mayCorrectK3s
	return &want, nil
}

// advanceKeys calls [Files.AdvanceKeys] until it has succeeded for a version. A failure must not hold up the rest.
func (c *Controller) advanceKeys(ctx context.Context, version trial.Version, next *config.Config) {
	key := fmt.Sprint(version.ID(), next == nil)
	if c.Files == nil || c.keysOf == key {
		return
	}
	c.unapplied = nil
	c.keysOf = key
	if err := c.Files.AdvanceKeys(ctx, next); err != nil {
		c.Log.Warn("cannot update the SSH keys", "error", err)
		c.keysOf = ""
	}
}

// findUnapplied returns the part of the machine's configuration that is not in effect, if any.
func (c *Controller) findUnapplied() condition.Condition {
	if c.unapplied != nil {
		return *c.unapplied
	}
	var found condition.Condition
	if applied := c.Reader.Applied(); c.Reader.HostOS {
		changes := config.Diff(c.Reader.Current, applied, false, true)
		for _, stage := range c.Stages.Superseded(applied) { // an earlier agent may have applied the change
			key := "stages." + tree.SafeKey(stage)
			if !slices.ContainsFunc(changes, func(known config.Change) bool { return known.Key == key }) {
				changes = append(changes, config.Change{Key: key, AwaitsReboot: true})
			}
		}
		found = trial.UnappliedOnHostOS(applied.OSImageKeys(), changes)
	} else if c.Files != nil {
		names, err := c.Files.Outdated()
		if err != nil {
			c.Log.Warn("cannot compare the node's files with its configuration", "error", err)
			names = []string{"unknown (" + err.Error() + ")"}
		}
		if len(names) > 0 {
			found = condition.ConfigFilesOutdated.New("names", sanitize.Line(strings.Join(names, ", ")))
		}
	}
	c.unapplied = &found
	return found
}

// trialStatus returns the status during a trial. A trial that has begun needs no further lease for its restart.
func (c *Controller) trialStatus(version trial.Version) status {
	next := status{facts: rollout.ConfigurationStatus{ID: version.ID(), Pending: version.ID()}}
	if c.pendingRestart() != restart.ScopeNone {
		next.request.Subject, next.request.Unleased = rollout.Configuration(version.ID()), true
	}
	return next
}

// pendingRestart returns what has yet to restart for the configuration on trial, or for its rollback.
func (c *Controller) pendingRestart() restart.Scope {
	switch {
	case !c.Store.OnTrial() || c.Store.Started():
		return restart.ScopeNone
	case c.Store.RestartPending():
		return restart.ScopeMachine
	}
	return restart.ScopeAgent
}

// Request implements [restart.Handler].
func (c *Controller) Request() restart.Request { return c.currentStatus().request }

// Settled implements [restart.Handler].
func (c *Controller) Settled() bool { return c.currentStatus().settled }

// Prepare implements [restart.Handler]. It checks for disk space, so that other nodes do not wait for a full disk.
func (c *Controller) Prepare(ctx context.Context, s *site.Snapshot, _ rollout.Lease) (condition.Condition, error) {
	c.busy.Lock()
	defer c.busy.Unlock()
	want, err := c.evaluate(ctx, s)
	if want == nil { // the request is gone, so the lease will not be started
		return condition.Condition{}, err
	}
	return condition.Condition{}, c.Store.Prepare()
}

// Apply implements [restart.Handler]. It begins the trial, unless the configuration has been superseded.
func (c *Controller) Apply(ctx context.Context, s *site.Snapshot, lease rollout.Lease) (restart.Scope, error) {
	c.busy.Lock()
	defer c.busy.Unlock()
	want, err := c.evaluate(ctx, s)
	if want == nil {
		return c.pendingRestart(), err
	}
	request := c.Request()
	if !request.Unleased && request.Subject != lease.Subject {
		return restart.ScopeNone, nil
	}
	if err := c.Store.Prepare(); err != nil {
		return restart.ScopeNone, err
	}
	if err := c.beginTrial(ctx, s, *want); err != nil {
		return restart.ScopeNone, err
	}
	c.setStatus(c.trialStatus(want.text))
	return c.pendingRestart(), nil
}

// initialConfigTimeout is how long a new node waits for the site's configuration to be encrypted for its key.
const initialConfigTimeout = time.Minute

// K3sBlockedReason returns why K3s must not start yet: a new node first applies the site's configuration. If that does
// not arrive in time, the node continues with its local configuration.
func (c *Controller) K3sBlockedReason(s *site.Snapshot) condition.Condition {
	revision := s.Configuration.Slots[s.Configuration.LastGood]
	if revision.Number == 0 || !c.Node.IsFirstK3sStart() {
		return condition.Condition{}
	}
	if time.Since(c.JoinedAt) >= initialConfigTimeout && !c.awaitsMasterSettings(s) {
		return condition.Condition{}
	}
	state, err := c.Store.Read()
	if err != nil || state.Trial != nil || isDone(revision, state, state.Current()) {
		return condition.Condition{}
	}
	return condition.TypeNodeStarting.Pending(
		"K3s does not start until the node has applied revision {revision} of the site's configuration.",
		"revision", revision.Number)
}

// awaitsMasterSettings reports whether a joining node waits without a time limit. A K3s server must not start without
// the masters' settings, which are sealed to a node only after it has become a master.
func (c *Controller) awaitsMasterSettings(s *site.Snapshot) bool {
	if !s.IsMaster() {
		return false
	}
	_, _, err := c.Reader.SiteConfig() // without a file to replace, it cannot apply a configuration
	return err == nil
}

// initialText returns the version of a machine that has never applied a site configuration.
func (c *Controller) initialText() (trial.Version, error) {
	_, text, err := c.Reader.SiteConfig()
	if err != nil {
		return trial.Version{}, err
	}
	if digest := trial.Digest(text); digest != c.installed.Digest {
		name, err := trial.PublicDigest(text)
		if err != nil {
			return trial.Version{}, err
		}
		c.installed = trial.Version{Digest: digest, Name: name}
	}
	return c.installed, nil
}

// nextCandidate returns the configuration to apply next, or false if there is none.
func (c *Controller) nextCandidate(s *site.Snapshot, state trial.State, current trial.Version) (want candidate, ok bool, err error) {
	slot := s.Configuration.Target
	if c.Node.IsFirstK3sStart() {
		slot = cmp.Or(s.Configuration.LastGood, slot)
	}
	target := s.Configuration.TargetRevision().ID()
	if slot == s.Configuration.Target && s.RolloutState.Regression.Reverts(target, string(s.Self)) {
		slot, want.isRevert = s.Configuration.OtherSlot(), true
		if current.Revision != target || s.Configuration.Slots[slot].IsLateFile {
			return want, false, nil
		}
	}
	revision := s.Configuration.Slots[slot]
	if revision.Number == 0 || isDone(revision, state, current) {
		return want, false, nil
	}
	doc, err := c.Secrets.Configuration(s.View, slot, s.IsMaster())
	if err != nil {
		return want, false, err
	}
	if doc.Text == nil { // a slot's texts are written in the same transaction as its revision
		return want, false, nil // it will be sealed to this node shortly
	}
	want.Document, want.text = doc, trial.Version{Revision: revision.ID()}
	want.name = fmt.Sprintf("configuration %d", revision.Number)
	return want, true, nil
}

// isDone reports whether a machine can skip a site revision: it has applied or rejected it.
func isDone(revision roles.Revision, state trial.State, current trial.Version) bool {
	refused := state.Rejected != nil && state.Rejected.Version.Revision == revision.ID()
	return refused || current.Revision == revision.ID()
}

// compare plans the change to a candidate. That loads the whole configuration, so the result is cached.
func (c *Controller) compare(ctx context.Context, s *site.Snapshot, want candidate, current trial.Version) (trial.Plan, error) {
	role := s.State.Roles[s.Self]
	if key := want.text.ID() + current.Digest + string(role); key != c.planKey {
		plan, err := c.Reader.Plan(ctx, want.Document, role.IsMaster())
		if ctx.Err() != nil {
			return plan, ctx.Err()
		}
		c.planKey, c.plan, c.planErr = key, plan, err
		c.dropped = c.droppedKeys(s, current)
	}
	return c.plan, c.planErr
}

// droppedKeys lists the keys whose values are only in the machine's own file: the one that it was installed with, or that
// root has edited. What the site's previous revision has does not count, because an admin has seen its removal in a diff.
func (c *Controller) droppedKeys(s *site.Snapshot, current trial.Version) string {
	if current.Revision != "" && !current.IsEdited {
		return ""
	}
	_, own, _ := c.Reader.SiteConfig() // the plan has the error
	if !s.IsMaster() {
		own, _, _ = config.WorkerPart("", own)
	}
	var revisions [][]byte
	for slot := range s.Configuration.Slots {
		doc, _ := c.Secrets.Configuration(s.View, slot, s.IsMaster()) // without it, the list is only longer
		revisions = append(revisions, doc.Text)
	}
	return sanitize.Line(strings.Join(config.MissingKeys(own, revisions...), ", "))
}

// reject records that a configuration cannot be applied on this machine.
func (c *Controller) reject(want candidate, cause error) error {
	c.Event("configuration", "the node rejected "+want.name, cause.Error())
	reason := condition.TypeConfigInvalid.Warning("The configuration cannot be applied on the node: {error}.",
		"error", sanitize.Line(cause.Error()))
	err := c.Store.Reject(want.text, reason)
	if err == nil {
		c.Changed()
	}
	return err
}

// applyLive applies a configuration that needs no restart.
func (c *Controller) applyLive(ctx context.Context, want candidate) error {
	plan := want.plan
	c.unapplied = nil
	err := c.Store.Prepare()
	if err == nil {
		err = c.Store.Begin(plan.File, plan.Text, plan.Local, want.text, trial.Options{Deadline: agentDeadline})
	}
	if err == nil && c.Files != nil {
		var rolledBack bool
		if rolledBack, err = c.Files.Sync(ctx); rolledBack {
			c.Event("configuration", "the node rejected "+want.name, err.Error())
			c.Changed()
			return nil
		}
	}
	if err == nil {
		err = c.Store.Commit()
	}
	if err != nil {
		return err
	}
	c.Reader.SetApplied(plan.Config)
	c.planKey = "" // it was compared with the former configuration
	c.Event("configuration", "the node applied "+want.name, "no restart was needed")
	c.Changed()
	return nil
}

// beginTrial puts a configuration on trial.
func (c *Controller) beginTrial(ctx context.Context, s *site.Snapshot, want candidate) error {
	plan := want.plan
	deadline := agentDeadline
	if plan.Restart > config.RestartAgent {
		startupTime, _ := c.Store.TimeToReady() // 0 if unknown
		deadline = max(startDeadline, 2*startupTime)
	}
	if c.Node.IsFirstK3sStart() {
		deadline = firstStartDeadline
	}
	if plan.Reconciles {
		deadline += reconcileAllowance
	}
	next := trial.Options{Reboot: plan.Restart == config.RestartMachine, Reconciles: plan.Reconciles, Deadline: deadline}
	for _, id := range c.Node.ReachablePeers() {
		next.Connected = true
		if s.State.Roles[roles.NodeID(id)].IsMaster() {
			next.Masters = append(next.Masters, id)
		}
	}
	next.Resolves = !next.Connected && c.Node.ProbeDNS(ctx)
	next.Router = c.Node.FindRouter(ctx)
	next.Passing = c.Node.PassingChecks()
	if relays := c.Node.RecentRelays(); len(relays) > 0 && !plan.Config.DisablesRelays() {
		next.Relays, next.Deadline = relays, deadline+relayAllowance
	}
	if err := c.Store.Begin(plan.File, plan.Text, plan.Local, want.text, next); err != nil {
		return err
	}
	c.Event("configuration", "the node is testing "+want.name, "")
	return nil
}

// recordStartupTime records how long this machine takes from boot until it is healthy.
func (c *Controller) recordStartupTime(ctx context.Context, s *site.Snapshot) {
	if _, err := c.Store.TimeToReady(); err == nil {
		return
	}
	if own, _ := s.Facts(s.Self); own.Ready && !assessment.IsNetworkStagePending(ctx) {
		if err := c.Store.MarkReady(); err != nil {
			c.Log.Debug("cannot record the startup time", "error", err)
		}
	}
}

func (c *Controller) setStatus(next status) {
	c.mu.Lock()
	changed := !reflect.DeepEqual(c.status, next)
	c.status = next
	c.mu.Unlock()
	if changed {
		c.Changed()
	}
}

func (c *Controller) currentStatus() status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.status
}

// ReportFacts adds which configuration the node has. A result cannot carry that: it changes together with the request
// for a restart, also in Prepare and Apply.
func (c *Controller) ReportFacts(f *site.Facts) { f.Configuration = c.currentStatus().facts }

// Minimum deadlines for a machine to become healthy with a new configuration. An agent starts in seconds, and
// Kubernetes needs a minute on a small machine.
const (
	agentDeadline = time.Minute
	startDeadline = 3 * time.Minute
	// firstStartDeadline applies to the first start of K3s, which unpacks images.
	firstStartDeadline = 20 * time.Minute
	// reconcileAllowance is added if the reconcile stage has to run as well.
	reconcileAllowance = 2 * time.Minute
	// relayAllowance is added if a relay must be reached again, so that a few attempts may fail.
	relayAllowance = 2 * time.Minute
)
