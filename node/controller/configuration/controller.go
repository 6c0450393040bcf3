package configuration

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Controller has this machine take the configuration that its site was given, or the one that a person gave it alone.
// Nobody tells it: it compares what it has with what was decided, and so does a machine that was off. What it took is
// judged by [assessment.ConfigAssessor], after whatever reads it has started anew.
type Controller struct {
	Store  *trial.Store
	Reader *trial.Planner
	// Open returns the text of a slot for this machine's role, the zero value while that is not sealed to it.
	Open func(s *site.Snapshot, slot string) (trial.Document, error)
	// IsFirstK3sStart tells that Kubernetes never ran here: nobody misses this machine, and it needs no turn.
	IsFirstK3sStart func() bool
	// IsK3sDown tells that K3s on this master has not served for minutes. Then nobody misses it, and masters that lack a
	// correction would wait for each other for ever.
	IsK3sDown func() bool
	// ReachablePeers are the members that have a path to this machine now.
	ReachablePeers func() []string
	// ProbeDNS tells whether this machine's resolver answers.
	ProbeDNS func(context.Context) bool
	Leases   leases
	Sequence restart.Sequence
	// RestartAgent ends this process, and has another one begin.
	RestartAgent func(context.Context) error
	Event        func(kind, configID, reason string)
	Changed      func()
	Log          *slog.Logger

	// Only Run touches the fields below.
	comparedKey string // what the last comparison was about, and what came of it
	outcome     trial.Plan
	compareErr  error
	restartedAt time.Time // when this process began a trial, and told somebody to restart
	// installed is the file of a machine that never took a configuration. Its Name takes a YAML parse.
	installed trial.Version

	mu      sync.Mutex
	facts   site.ConfigurationFacts
	request rollout.RestartRequest
}

// leases requests and starts this node's restart lease. *restart.Leases implements it.
type leases interface {
	WaitReason(s *site.Snapshot) string
	Begin(ctx context.Context, s *site.Snapshot, lease rollout.Lease) (begun bool, err error)
	IsK3sRequested() bool
}

// candidate is a configuration that this machine is to take.
type candidate struct {
	trial.Document
	text trial.Version
	name string // for people
}

// Run takes the next step towards the configuration that this machine is to have.
func (c *Controller) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	state, err := c.Store.Read()
	if err != nil {
		return nil, err
	}
	if t := state.Trial; t != nil {
		c.setStatus(site.ConfigurationFacts{ID: t.Version.ID(), Pending: t.Version.ID()}, rollout.RestartRequest{})
		if c.Store.Started() && t.Reboot { // its pods come back: what it is judged by may be one of them
			return nil, c.Sequence.Abort(ctx, s)
		}
		return c.ensureRestarted(ctx, t)
	}
	c.recordStartupTime(ctx, s)
	lease := s.OwnLease(rollout.KindConfiguration)
	current := state.Current()
	if state.File == "" {
		if current, err = c.initialText(s); err != nil {
			return nil, err
		}
	}
	facts := site.ConfigurationFacts{ID: current.ID(), Local: current.NodeOnly}
	if r := state.Rejected; r != nil {
		facts.Rejected, facts.RejectReason = r.Version.ID(), r.Reason.String()
	}
	want, ok, err := c.nextCandidate(s, state, current)
	if err != nil || !ok {
		c.setStatus(facts, rollout.RestartRequest{})
		if lease.Started && state.Fence != lease.Fence { // somebody has changed their mind since it began
			err = errors.Join(err, c.Store.MarkCompleted(lease.Fence))
		}
		return nil, err
	}
	outcome, err := c.compare(ctx, s, want)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		c.Event("configuration", "this machine does not take "+want.name, err.Error())
		return nil, errors.Join(c.Store.Reject(want.text, condition.Untyped.New("text", sanitize.Line(err.Error()))), c.clearLocalRequest(want))
	}
	facts.RestartScope = outcome.Restart.String()
	if outcome.Restart == config.RestartNone {
		return nil, c.applyLive(want, outcome)
	}
	if c.IsFirstK3sStart() || outcome.Restart <= config.RestartK3s && c.IsK3sDown() {
		err := c.Store.Prepare(outcome.RunsStages())
		if err == nil {
			err = c.beginTrial(ctx, s, want, outcome, 0)
		}
		return nil, err
	}
	c.setStatus(facts, rollout.RestartRequest{Subject: rollout.Configuration(want.text.ID())})
	return c.applyUnderLease(ctx, s, want, outcome, lease)
}

// initialConfigTimeout is for how long a newcomer waits for the configuration of its site, which has to be sealed to it.
const initialConfigTimeout = time.Minute

// K3sBlockedReason says why K3s does not start on this machine yet, "" if it may: a newcomer with a configuration of last year takes
// the present one first. One that cannot have it goes on.
func (c *Controller) K3sBlockedReason(s *site.Snapshot) string {
	revision := s.Configuration.Slots[s.Configuration.LastGood]
	if revision.Number == 0 || !c.IsFirstK3sStart() {
		return ""
	}
	if time.Since(c.Sequence.JoinedAt) >= initialConfigTimeout && !c.awaitsMasterSettings(s) {
		return ""
	}
	state, err := c.Store.Read()
	if err != nil || state.Trial != nil || isDone(revision, state, state.Current()) {
		return ""
	}
	return fmt.Sprintf("K3s does not start on this node yet: it takes configuration %d of its site first", revision.Number)
}

// awaitsMasterSettings reports whether a newcomer waits without a time limit. A K3s server must not start without the
// masters' settings, which are sealed to a node only after it has become a master.
func (c *Controller) awaitsMasterSettings(s *site.Snapshot) bool {
	if !s.State.Roles[s.Self].IsMaster() {
		return false
	}
	_, _, err := c.Reader.SiteConfig() // without a file to replace it can take no configuration
	return err == nil
}

// applyUnderLease takes the configuration once the site can spare what restarts for it.
func (c *Controller) applyUnderLease(
	ctx context.Context, s *site.Snapshot, want candidate, outcome trial.Plan, lease rollout.Lease,
) ([]string, error) {
	prefix := "this node takes " + want.name
	done := lease.Started && c.Store.HasCompleted(lease.Fence) // the coordinator ends it in a moment, and somebody else may go then
	if lease.Started && !done {
		return nil, c.beginTrial(ctx, s, want, outcome, lease.Fence)
	}
	if done || lease.Subject.ID != want.text.ID() || c.Leases.IsK3sRequested() {
		c.Sequence.Reset() // an earlier turn may have been taken back
		return []string{prefix + " in its turn: " + cmp.Or(c.Leases.WaitReason(s), "the coordinator has to say that it may")}, nil
	}
	if s.State.IsReplacingMaster() { // it was decided at the same time as this node's turn
		return []string{prefix + " once the replacement of another master is done"}, nil
	}
	if outcome.Restart == config.RestartMachine {
		if wait := c.Sequence.Prepare(ctx, s); wait != "" {
			return []string{prefix + ": " + wait}, nil
		}
	}
	if err := c.Store.Prepare(outcome.RunsStages()); err != nil {
		return nil, err // the disk may be full, and the others need not wait for that
	}
	begun, err := c.Leases.Begin(ctx, s, lease)
	if !begun {
		return nil, err
	}
	return nil, c.beginTrial(ctx, s, want, outcome, lease.Fence)
}

// initialText returns what a machine has that never took a configuration. One whose file is another than that of the others, when
// its site was given the first, keeps it: somebody had a reason.
func (c *Controller) initialText(s *site.Snapshot) (trial.Version, error) {
	file, text, err := c.Reader.SiteConfig()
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
	current := c.installed
	former := s.Configuration.InitialDigest
	if former != "" && !c.IsFirstK3sStart() && (former != current.Name || c.hasOwnMasterSettings(s, text)) {
		current = trial.Version{Digest: current.Digest, NodeOnly: true}
		present, err := os.ReadFile(file)
		if err == nil {
			err = c.Store.Pin(file, present)
		}
		return current, err
	}
	return current, nil
}

// hasOwnMasterSettings reports whether a master's file differs from the one that the site had before its first
// configuration. The published digest covers only the worker part, so a master compares the full text, which is
// revision 1 for as long as a slot holds it.
func (c *Controller) hasOwnMasterSettings(s *site.Snapshot, text []byte) bool {
	if !s.State.Roles[s.Self].IsMaster() {
		return false
	}
	for slot, revision := range s.Configuration.Slots {
		if revision.Number == 1 {
			installed, err := c.Open(s, slot)
			isFull := err == nil && installed.Text != nil && !config.IsWorkerPart(installed.Text)
			return isFull && !bytes.Equal(installed.Text, text)
		}
	}
	return false
}

// nextCandidate returns what this machine is to take next, false if nothing.
func (c *Controller) nextCandidate(s *site.Snapshot, state trial.State, current trial.Version) (want candidate, ok bool, err error) {
	local, has, err := c.Store.Pending()
	if err != nil {
		return want, false, err
	}
	if has {
		text := trial.Version{Digest: trial.Digest(local.Text), NodeOnly: true, Name: local.Name}
		return candidate{local, text, "the configuration that it was given alone"}, true, nil
	}
	slot := s.Configuration.Target
	if c.IsFirstK3sStart() {
		slot = cmp.Or(s.Configuration.LastGood, slot)
	}
	revision := s.Configuration.Slots[slot]
	if revision.Number == 0 || isDone(revision, state, current) {
		return want, false, nil
	}
	doc, err := c.Open(s, slot)
	if err != nil {
		return want, false, err
	}
	if doc.Text == nil { // a slot's texts are written in the same transaction as its revision
		return want, false, nil // it is sealed to this machine in a moment
	}
	want = candidate{doc, trial.Version{Revision: revision.ID()}, fmt.Sprintf("configuration %d of its site", revision.Number)}
	return want, true, nil
}

// isDone tells whether a machine need not take a revision of its site: it has it, did not stay with it, or keeps its own text.
func isDone(revision roles.Revision, state trial.State, current trial.Version) bool {
	refused := state.Rejected != nil && state.Rejected.Version.Revision == revision.ID()
	return refused || current.NodeOnly || current.Revision == revision.ID()
}

// compare finds out what comes of a text here. It reads all of this machine's configuration, so it does so once for each.
func (c *Controller) compare(ctx context.Context, s *site.Snapshot, want candidate) (trial.Plan, error) {
	role := s.State.Roles[s.Self]
	if key := want.text.ID() + want.text.Digest + string(role); key != c.comparedKey {
		outcome, err := c.Reader.Plan(ctx, want.Document, role.IsMaster())
		if ctx.Err() != nil {
			return outcome, ctx.Err()
		}
		c.comparedKey, c.outcome, c.compareErr = key, outcome, err
	}
	return c.outcome, c.compareErr
}

// applyLive puts a text in its place that nothing has to read anew.
func (c *Controller) applyLive(want candidate, outcome trial.Plan) error {
	err := c.Store.Prepare(false)
	if err == nil {
		err = c.Store.Begin(outcome.File, outcome.Text, outcome.Local, want.text, trial.Options{Deadline: agentDeadline})
	}
	if err == nil {
		err = c.Store.Commit()
	}
	if err != nil {
		return err
	}
	c.Event("configuration", "this machine has "+want.name, "nothing had to restart for it")
	c.Changed()
	return c.clearLocalRequest(want)
}

// beginTrial tries a text, and restarts what reads it.
func (c *Controller) beginTrial(
	ctx context.Context, s *site.Snapshot, want candidate, outcome trial.Plan, fence uint64,
) error {
	deadline := agentDeadline
	if outcome.Restart > config.RestartAgent {
		startupTime, _ := c.Store.TimeToReady() // 0 while that is not known
		deadline = max(startDeadline, 2*startupTime)
	}
	if fence == 0 && c.IsFirstK3sStart() {
		deadline = firstStartDeadline
	}
	if outcome.Reconciles {
		deadline += reconcileAllowance
	}
	next := trial.Options{
		Fence: fence, Reboot: outcome.Restart == config.RestartMachine, Reconciles: outcome.Reconciles, Deadline: deadline,
	}
	for _, id := range c.ReachablePeers() {
		next.Connected = true
		if s.State.Roles[roles.NodeID(id)].IsMaster() {
			next.Masters = append(next.Masters, id)
		}
	}
	next.Resolves = !next.Connected && c.ProbeDNS(ctx)
	if err := c.Store.Begin(outcome.File, outcome.Text, outcome.Local, want.text, next); err != nil {
		return err
	}
	c.Event("configuration", "this machine tries "+want.name, "")
	err := c.clearLocalRequest(want)
	state, err2 := c.Store.Read()
	if err = errors.Join(err, err2); err == nil && state.Trial != nil {
		_, err = c.ensureRestarted(ctx, state.Trial)
	}
	return err
}

func (c *Controller) clearLocalRequest(want candidate) error {
	if !want.text.NodeOnly {
		return nil
	}
	return c.Store.ClearPending()
}

// ensureRestarted restarts what reads the configuration on trial, if it has not done so since.
func (c *Controller) ensureRestarted(ctx context.Context, t *trial.Trial) ([]string, error) {
	if c.Store.RestartPending() {
		return c.Sequence.Reboot(ctx, func() {
			c.Event("reboot", "this machine restarts for a configuration", t.RollbackReason.String())
		})
	}
	if c.Store.Started() || time.Since(c.restartedAt) < restart.RetryInterval {
		return nil, nil // Probation has it
	}
	c.restartedAt = time.Now()
	return nil, c.RestartAgent(ctx)
}

// recordStartupTime measures how long this machine takes from its start until it is well.
func (c *Controller) recordStartupTime(ctx context.Context, s *site.Snapshot) {
	if _, err := c.Store.TimeToReady(); err == nil {
		return
	}
	if own, _ := s.Facts(s.Self); own.Ready && !assessment.IsUnitActivating(ctx, assessment.NetworkStageUnit) {
		if err := c.Store.MarkReady(); err != nil {
			c.Log.Debug("how long this machine takes to start is not known", "error", err)
		}
	}
}

// setStatus changes what others are told.
func (c *Controller) setStatus(facts site.ConfigurationFacts, request rollout.RestartRequest) {
	c.mu.Lock()
	changed := c.facts != facts || c.request != request
	c.facts, c.request = facts, request
	c.mu.Unlock()
	if changed {
		c.Changed()
	}
}

// RestartRequest is the turn that this machine asks for.
func (c *Controller) RestartRequest() rollout.RestartRequest {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.request
}

// ReportFacts adds to a node's facts which configuration it has.
func (c *Controller) ReportFacts(f *site.Facts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f.Configuration = c.facts
}

// A machine has to be well with another configuration so long after its start at least. An agent takes seconds, and
// Kubernetes a minute on a small machine.
const (
	agentDeadline = time.Minute
	startDeadline = 3 * time.Minute
	// A newcomer starts K3s for the first time, which unpacks images then.
	firstStartDeadline = 20 * time.Minute
	// Another stage reconcile runs beside all that.
	reconcileAllowance = 2 * time.Minute
)
