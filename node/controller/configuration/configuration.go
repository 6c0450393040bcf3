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

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Configuration has this machine take the configuration that its site was given, or the one that a person gave it alone.
// Nobody tells it: it compares what it has with what was decided, and so does a machine that was off. What it took is
// judged by [assessment.Probation], after whatever reads it has started anew.
type Configuration struct {
	Keeper *trial.Store
	Reader *trial.Planner
	// Open returns the text of a slot for this machine's role, the zero value while that is not sealed to it.
	Open func(s *site.Snapshot, slot string) (trial.Document, error)
	// Fresh tells that Kubernetes never ran here: nobody misses this machine, and it needs no turn.
	Fresh func() bool
	// Down tells that K3s on this master has not served for minutes. Then nobody misses it, and masters that lack a
	// correction would wait for each other for ever.
	Down func() bool
	// Reached are the members that have a path to this machine now.
	Reached func() []string
	// Resolves tells whether this machine's resolver answers.
	Resolves  func(context.Context) bool
	Turns     leases
	Departure restart.Departure
	// RestartAgent ends this process, and has another one begin.
	RestartAgent func(context.Context) error
	Event        func(kind, what, reason string)
	Changed      func()
	Log          *slog.Logger

	// Only Run touches the fields below.
	compared string // what the last comparison was about, when it was made, and what came of it
	since    time.Time
	outcome  trial.Plan
	problem  error
	began    time.Time // when this process began a trial, and told somebody to restart
	// installed is the file of a machine that never took a configuration. Its Name takes a YAML parse.
	installed trial.Version

	mu   sync.Mutex
	said site.ConfigurationFacts
	wish rollout.RestartRequest
}

// leases requests and starts this node's restart lease. *restart.Turns implements it.
type leases interface {
	Why(s *site.Snapshot) string
	Begin(ctx context.Context, s *site.Snapshot, turn rollout.Lease) (begun bool, err error)
	AsksForK3s() bool
}

// wanted is a configuration that this machine is to take.
type wanted struct {
	trial.Document
	of   trial.Version
	name string // for people
}

// Run takes the next step towards the configuration that this machine is to have.
func (c *Configuration) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	state, err := c.Keeper.Read()
	if err != nil {
		return nil, err
	}
	if t := state.Trial; t != nil {
		c.say(site.ConfigurationFacts{ID: t.Version.ID(), Pending: t.Version.ID()}, rollout.RestartRequest{})
		if c.Keeper.Started() && t.Reboot { // its pods come back: what it is judged by may be one of them
			return nil, c.Departure.Stay(ctx, s)
		}
		return c.again(ctx, t)
	}
	c.noteStart(ctx, s)
	turn := s.OwnLease(rollout.KindConfiguration)
	now := state.Current()
	if state.File == "" {
		if now, err = c.first(s); err != nil {
			return nil, err
		}
	}
	said := site.ConfigurationFacts{ID: now.ID(), Local: now.NodeOnly}
	if r := state.Rejected; r != nil {
		said.Rejected, said.RejectReason = r.Version.ID(), r.Reason
	}
	want, wants, err := c.wanted(s, state, now)
	if err != nil || !wants {
		c.say(said, rollout.RestartRequest{})
		if turn.Started && state.Fence != turn.Fence { // somebody has changed their mind since it began
			err = errors.Join(err, c.Keeper.MarkCompleted(turn.Fence))
		}
		return nil, err
	}
	to, err := c.compare(ctx, s, want)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		c.Event("configuration", "this machine does not take "+want.name, err.Error())
		return nil, errors.Join(c.Keeper.Reject(want.of, sanitize.Line(err.Error())), c.forget(want))
	}
	said.RestartScope = to.Restart.String()
	if to.Restart == config.RestartNone {
		return nil, c.take(want, to)
	}
	if c.Fresh() || to.Restart <= config.RestartK3s && c.Down() {
		err := c.Keeper.Prepare(to.RunsStages())
		if err == nil {
			err = c.begin(ctx, s, want, to, 0)
		}
		return nil, err
	}
	if first := s.Configuration.Canary; !want.of.NodeOnly && first != "" && first != s.Self && !tried(s, first, want.of.ID()) {
		c.say(said, rollout.RestartRequest{})
		return []string{"this node takes " + want.name + " after " + cmp.Or(s.State.Names[first], string(first))}, nil
	}
	if s.State.Roles[s.Self].IsMaster() && time.Since(c.since) < workersAsk {
		time.AfterFunc(workersAsk, c.Changed)
		return nil, nil
	}
	c.say(said, rollout.RestartRequest{Kind: rollout.KindConfiguration, Image: want.of.ID()})
	return c.inTurn(ctx, s, want, to, turn)
}

// takesFirst is for how long a newcomer waits for the configuration of its site, which has to be sealed to it.
const takesFirst = time.Minute

// Precedes says why K3s does not start on this machine yet, "" if it may: a newcomer with a configuration of last year takes
// the present one first. One that cannot have it goes on.
func (c *Configuration) Precedes(s *site.Snapshot) string {
	revision := s.Configuration.Slots[s.Configuration.LastGood]
	if revision.Number == 0 || !c.Fresh() {
		return ""
	}
	if time.Since(c.Departure.Since) >= takesFirst && !c.awaitsMasterSettings(s) {
		return ""
	}
	state, err := c.Keeper.Read()
	if err != nil || state.Trial != nil || isDone(revision, state, state.Current()) {
		return ""
	}
	return fmt.Sprintf("K3s does not start on this node yet: it takes configuration %d of its site first", revision.Number)
}

// awaitsMasterSettings reports whether a newcomer waits without a time limit. A K3s server must not start without the
// masters' settings, which are sealed to a node only after it has become a master.
func (c *Configuration) awaitsMasterSettings(s *site.Snapshot) bool {
	if !s.State.Roles[s.Self].IsMaster() {
		return false
	}
	_, _, err := c.Reader.SiteConfig() // without a file to replace it can take no configuration
	return err == nil
}

// workersAsk is for how long masters leave the first turn to workers: the site does without one of these more easily.
const workersAsk = 5 * time.Second

// inTurn takes the configuration once the site can spare what restarts for it.
func (c *Configuration) inTurn(
	ctx context.Context, s *site.Snapshot, want wanted, to trial.Plan, turn rollout.Lease,
) ([]string, error) {
	in := "this node takes " + want.name
	done := turn.Started && c.Keeper.HasCompleted(turn.Fence) // the coordinator ends it in a moment, and somebody else may go then
	if turn.Started && !done {
		return nil, c.begin(ctx, s, want, to, turn.Fence)
	}
	if done || turn.Image.Digest != want.of.ID() || c.Turns.AsksForK3s() {
		c.Departure.Reset() // an earlier turn may have been taken back
		return []string{in + " in its turn: " + cmp.Or(c.Turns.Why(s), "the coordinator has to say that it may")}, nil
	}
	if s.State.IsReplacingMaster() { // it was decided at the same time as this node's turn
		return []string{in + " once the replacement of another master is done"}, nil
	}
	if to.Restart == config.RestartMachine {
		if wait := c.Departure.Take(ctx, s); wait != "" {
			return []string{in + ": " + wait}, nil
		}
	}
	if err := c.Keeper.Prepare(to.RunsStages()); err != nil {
		return nil, err // the disk may be full, and the others need not wait for that
	}
	begun, err := c.Turns.Begin(ctx, s, turn)
	if !begun {
		return nil, err
	}
	return nil, c.begin(ctx, s, want, to, turn.Fence)
}

// first returns what a machine has that never took a configuration. One whose file is another than that of the others, when
// its site was given the first, keeps it: somebody had a reason.
func (c *Configuration) first(s *site.Snapshot) (trial.Version, error) {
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
	now := c.installed
	former := s.Configuration.InitialDigest
	if former != "" && !c.Fresh() && (former != now.Name || c.hasOwnMasterSettings(s, text)) {
		now = trial.Version{Digest: now.Digest, NodeOnly: true}
		present, err := os.ReadFile(file)
		if err == nil {
			err = c.Keeper.Pin(file, present)
		}
		return now, err
	}
	return now, nil
}

// hasOwnMasterSettings reports whether a master's file differs from the one that the site had before its first
// configuration. The published digest covers only the worker part, so a master compares the full text, which is
// revision 1 for as long as a slot holds it.
func (c *Configuration) hasOwnMasterSettings(s *site.Snapshot, text []byte) bool {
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

// wanted returns what this machine is to take next, false if nothing.
func (c *Configuration) wanted(s *site.Snapshot, state trial.State, now trial.Version) (want wanted, wants bool, err error) {
	asked, has, err := c.Keeper.Pending()
	if err != nil {
		return want, false, err
	}
	if has {
		of := trial.Version{Digest: trial.Digest(asked.Text), NodeOnly: true, Name: asked.Name}
		return wanted{asked, of, "the configuration that it was given alone"}, true, nil
	}
	slot := s.Configuration.Target
	if c.Fresh() {
		slot = cmp.Or(s.Configuration.LastGood, slot)
	}
	revision := s.Configuration.Slots[slot]
	if revision.Number == 0 || isDone(revision, state, now) {
		return want, false, nil
	}
	given, err := c.Open(s, slot)
	if err != nil {
		return want, false, err
	}
	if given.Text == nil { // a slot's texts are written in the same transaction as its revision
		return want, false, nil // it is sealed to this machine in a moment
	}
	want = wanted{given, trial.Version{Revision: revision.ID()}, fmt.Sprintf("configuration %d of its site", revision.Number)}
	return want, true, nil
}

// isDone tells whether a machine need not take a revision of its site: it has it, did not stay with it, or keeps its own text.
func isDone(revision roles.Revision, state trial.State, now trial.Version) bool {
	refused := state.Rejected != nil && state.Rejected.Version.Revision == revision.ID()
	return refused || now.NodeOnly || now.Revision == revision.ID()
}

// compare finds out what comes of a text here. It reads all of this machine's configuration, so it does so once for each.
func (c *Configuration) compare(ctx context.Context, s *site.Snapshot, want wanted) (trial.Plan, error) {
	role := s.State.Roles[s.Self]
	if about := want.of.ID() + want.of.Digest + string(role); about != c.compared {
		to, err := c.Reader.Plan(ctx, want.Document, role.IsMaster())
		if ctx.Err() != nil {
			return to, ctx.Err()
		}
		c.compared, c.since, c.outcome, c.problem = about, time.Now(), to, err
	}
	return c.outcome, c.problem
}

// take puts a text in its place that nothing has to read anew.
func (c *Configuration) take(want wanted, to trial.Plan) error {
	err := c.Keeper.Prepare(false)
	if err == nil {
		err = c.Keeper.Begin(to.File, to.Text, to.Local, want.of, trial.Options{Deadline: agentDeadline})
	}
	if err == nil {
		err = c.Keeper.Commit()
	}
	if err != nil {
		return err
	}
	c.Event("configuration", "this machine has "+want.name, "nothing had to restart for it")
	c.Changed()
	return c.forget(want)
}

// begin tries a text, and restarts what reads it.
func (c *Configuration) begin(
	ctx context.Context, s *site.Snapshot, want wanted, to trial.Plan, fence uint64,
) error {
	deadline := agentDeadline
	if to.Restart > config.RestartAgent {
		took, _ := c.Keeper.TimeToReady() // 0 while that is not known
		deadline = max(startDeadline, 2*took)
	}
	if fence == 0 && c.Fresh() {
		deadline = firstDeadline
	}
	if to.Reconciles {
		deadline += reconcileTime
	}
	next := trial.Options{
		Fence: fence, Reboot: to.Restart == config.RestartMachine, Reconciles: to.Reconciles, Deadline: deadline,
	}
	for _, id := range c.Reached() {
		next.Connected = true
		if s.State.Roles[roles.NodeID(id)].IsMaster() {
			next.Masters = append(next.Masters, id)
		}
	}
	next.Resolves = !next.Connected && c.Resolves(ctx)
	if err := c.Keeper.Begin(to.File, to.Text, to.Local, want.of, next); err != nil {
		return err
	}
	c.Event("configuration", "this machine tries "+want.name, "")
	err := c.forget(want)
	state, err2 := c.Keeper.Read()
	if err = errors.Join(err, err2); err == nil && state.Trial != nil {
		_, err = c.again(ctx, state.Trial)
	}
	return err
}

func (c *Configuration) forget(want wanted) error {
	if !want.of.NodeOnly {
		return nil
	}
	return c.Keeper.ClearPending()
}

// again restarts what reads the configuration on trial, if it has not done so since.
func (c *Configuration) again(ctx context.Context, t *trial.Trial) ([]string, error) {
	if c.Keeper.RestartPending() {
		return c.Departure.Go(ctx, func() {
			c.Event("reboot", "this machine restarts for a configuration", t.RollbackReason)
		})
	}
	if c.Keeper.Started() || time.Since(c.began) < restart.RestartAgain {
		return nil, nil // Probation has it
	}
	c.began = time.Now()
	return nil, c.RestartAgent(ctx)
}

// noteStart measures how long this machine takes from its start until it is well.
func (c *Configuration) noteStart(ctx context.Context, s *site.Snapshot) {
	if _, err := c.Keeper.TimeToReady(); err == nil {
		return
	}
	if own, _ := s.Facts(s.Self); own.Ready && !assessment.Starts(ctx, assessment.StageNetwork) {
		if err := c.Keeper.MarkReady(); err != nil {
			c.Log.Debug("how long this machine takes to start is not known", "error", err)
		}
	}
}

// tried tells whether a member has a configuration, or did not stay with it, or cannot say.
func tried(s *site.Snapshot, id roles.NodeID, what string) bool {
	f, alive := s.LiveFacts(id)
	return !alive || f.Configuration.Local || f.Configuration.Pending != what && (f.Configuration.ID == what || f.Configuration.Rejected == what)
}

// say changes what others are told.
func (c *Configuration) say(said site.ConfigurationFacts, wish rollout.RestartRequest) {
	c.mu.Lock()
	changed := c.said != said || c.wish != wish
	c.said, c.wish = said, wish
	c.mu.Unlock()
	if changed {
		c.Changed()
	}
}

// Wish is the turn that this machine asks for.
func (c *Configuration) Wish() rollout.RestartRequest {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wish
}

// Tell adds to a node's facts which configuration it has.
func (c *Configuration) Tell(f *site.Facts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f.Configuration = c.said
}

// A machine has to be well with another configuration so long after its start at least. An agent takes seconds, and
// Kubernetes a minute on a small machine.
const (
	agentDeadline = time.Minute
	startDeadline = 3 * time.Minute
	// A newcomer starts K3s for the first time, which unpacks images then.
	firstDeadline = 20 * time.Minute
	// Another stage reconcile runs beside all that.
	reconcileTime = 2 * time.Minute
)
