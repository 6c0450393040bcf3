package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
)

// Milestone is a stage in the formation of a site.
type Milestone string

const (
	MilestoneSeen  Milestone = "seen"  // every live agent lists all live nodes, and has a path to each, which may be idle
	MilestoneRoles Milestone = "roles" // every node has a role and an address
	MilestoneReady Milestone = "ready" // every node is ready in its role
)

// milestones lists all milestones in the order in which a site reaches them.
var milestones = []Milestone{MilestoneSeen, MilestoneRoles, MilestoneReady}

func (u Milestone) isValid() bool { return slices.Contains(milestones, u) }

// reachedMilestones returns the milestones that a node has reached, given its agent's node list and the number of live
// nodes.
func reachedMilestones(rows []api.Node, nodes int) []Milestone {
	self := selfRow(rows)
	if self == nil {
		return nil
	}
	var reached []Milestone
	if countReachable(rows) >= nodes {
		reached = append(reached, MilestoneSeen)
	}
	if self.Role != "" && self.Address != "" {
		reached = append(reached, MilestoneRoles)
	}
	if self.Ready {
		reached = append(reached, MilestoneReady)
	}
	return reached
}

func countReachable(rows []api.Node) int {
	count := 0
	for _, row := range rows {
		if row.Path != api.PathNone && row.Path != "" {
			count++
		}
	}
	return count
}

// Timeline is the content of DIR/timeline.json: when each milestone was reached, in seconds since the agents started.
type Timeline struct {
	Started time.Time                `json:"started"` // when the first agent was started
	Nodes   map[string]*NodeTimeline `json:"nodes"`
	Site    map[Milestone]float64    `json:"site"` // when the last node reached each milestone
}

// NodeTimeline is a node's part of the timeline.
type NodeTimeline struct {
	AgentStarted float64               `json:"agent_started"`
	Reached      map[Milestone]float64 `json:"reached"`
}

// waitInterval is the interval between polls of the agents.
const waitInterval = 250 * time.Millisecond

// WaitUntil waits until every powered-on node has reached goal, and writes DIR/timeline.json. It prints each change to
// progress, with the time since the call. On timeout it prints what each node is waiting for, and returns ErrTimeout.
func (l *Lab) WaitUntil(ctx context.Context, goal Milestone, timeout time.Duration, progress io.Writer) error {
	if !goal.isValid() {
		return fmt.Errorf("%w: until %q must be %s, %s or %s", ErrUsage, goal, MilestoneSeen, MilestoneRoles, MilestoneReady)
	}
	if progress == nil {
		progress = io.Discard
	}
	timeoutErr := fmt.Errorf("wait until %s: %w after %s", goal, ErrTimeout, timeout)
	waitCtx, cancel := context.WithTimeoutCause(ctx, timeout, timeoutErr)
	defer cancel()
	s, err := loadState(l.dir)
	if err != nil {
		return err
	}
	w := l.newWaiter(goal, newTimeline(s), progress)
	err = errors.Join(w.run(waitCtx), w.save())
	if errors.Is(err, ErrTimeout) {
		l.printWhy(ctx, w.pending, progress)
	}
	return err
}

// waiter tracks a site's progress toward a milestone.
type waiter struct {
	lab      *Lab
	goal     Milestone
	progress io.Writer
	timeline *Timeline
	started  time.Time // progress counts from here, whereas the timeline counts from the first agent's start

	mu       sync.Mutex
	lastLine map[string]string // last line about each node
	pending  []*node           // nodes that have not reached the goal
}

func (l *Lab) newWaiter(goal Milestone, timeline *Timeline, progress io.Writer) *waiter {
	return &waiter{
		lab: l, goal: goal, progress: progress, timeline: timeline, started: time.Now(), lastLine: map[string]string{},
	}
}

func newTimeline(s *state) *Timeline {
	t := &Timeline{Nodes: map[string]*NodeTimeline{}, Site: map[Milestone]float64{}}
	for _, n := range s.Nodes {
		earliest := t.Started.IsZero() || n.AgentStarted.Before(t.Started)
		if n.Init.isAlive() && !n.AgentStarted.IsZero() && earliest {
			t.Started = n.AgentStarted
		}
	}
	if t.Started.IsZero() {
		t.Started = time.Now()
	}
	return t
}

// run polls the pending nodes until none is left.
func (w *waiter) run(ctx context.Context) error {
	for {
		s, err := loadState(w.lab.dir)
		if err != nil {
			return fmt.Errorf("wait until %s: %w", w.goal, err)
		}
		live := slices.DeleteFunc(s.Nodes, func(n *node) bool { return !n.Init.isAlive() })
		if len(live) == 0 {
			return fmt.Errorf("wait until %s: no node is powered on", w.goal)
		}
		w.pending = slices.DeleteFunc(slices.Clone(live), w.isDone)
		if len(w.pending) == 0 {
			w.finish()
			return nil
		}
		var wg sync.WaitGroup
		for _, n := range w.pending {
			wg.Go(func() { w.poll(ctx, n, len(live)) }) // an unresponsive node stays pending
		}
		wg.Wait()
		if err := process.Sleep(ctx, waitInterval); err != nil {
			return err
		}
	}
}

func (w *waiter) poll(ctx context.Context, n *node, live int) {
	rows, err := listNodes(ctx, n)
	if err == nil {
		w.record(n, rows, live)
		if self := selfRow(rows); self != nil && self.Role.IsMaster() {
			_ = w.lab.Prioritize(n.Name) // the site also forms without it, only more slowly
		}
	} else if ctx.Err() == nil {
		w.report(n, "waiting for the agent to respond")
	}
}

// record adds the milestones that a node has reached to the timeline, and reports its state.
func (w *waiter) record(n *node, rows []api.Node, live int) {
	at := time.Since(w.timeline.Started).Seconds()
	w.report(n, describe(rows, live))
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.timeline.Nodes[n.Name]
	if t == nil {
		t = &NodeTimeline{
			AgentStarted: n.AgentStarted.Sub(w.timeline.Started).Seconds(), Reached: map[Milestone]float64{},
		}
		w.timeline.Nodes[n.Name] = t
	}
	for _, step := range reachedMilestones(rows, live) {
		if _, known := t.Reached[step]; !known {
			t.Reached[step] = at
		}
	}
}

// report prints the state of a node if it has changed.
func (w *waiter) report(n *node, line string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lastLine[n.Name] != line {
		w.lastLine[n.Name] = line
		fmt.Fprintf(w.progress, "%7.1fs  %-4s %s\n", time.Since(w.started).Seconds(), n.Name, line)
	}
}

func (w *waiter) isDone(n *node) bool {
	t := w.timeline.Nodes[n.Name]
	if t == nil {
		return false
	}
	_, ok := t.Reached[w.goal]
	return ok
}

func (w *waiter) finish() {
	for _, step := range milestones {
		last, all := 0.0, true
		for _, t := range w.timeline.Nodes {
			at, ok := t.Reached[step]
			all = all && ok
			last = max(last, at)
		}
		if all {
			w.timeline.Site[step] = last
		}
	}
	fmt.Fprintf(w.progress, "%7.1fs  all nodes: %s\n", time.Since(w.started).Seconds(), w.goal)
}

func (w *waiter) save() error {
	raw, err := json.MarshalIndent(w.timeline, "", "  ")
	if err == nil {
		err = durable.WriteFile(filepath.Join(w.lab.dir, "timeline.json"), raw, 0o600)
	}
	if err != nil {
		return fmt.Errorf("write timeline: %w", err)
	}
	return nil
}

func describe(rows []api.Node, live int) string {
	self := selfRow(rows)
	if self == nil {
		return "waiting for the agent to list its own node"
	}
	parts := []string{string(self.Phase), fmt.Sprintf("%d of %d nodes reachable", countReachable(rows), live)}
	for _, part := range []string{self.Hostname, self.Role.Label(), self.Address} {
		if part != "" {
			parts = append(parts, part)
		}
	}
	if self.Ready {
		parts = append(parts, "ready")
	}
	return strings.Join(parts, ", ")
}

func (l *Lab) printWhy(ctx context.Context, nodes []*node, progress io.Writer) {
	for _, n := range nodes {
		text, err := l.Why(ctx, n.Name)
		if err != nil {
			text = err.Error()
		}
		for line := range strings.Lines(strings.TrimSpace(text)) {
			fmt.Fprintf(progress, "%s: %s\n", n.Name, strings.TrimRight(line, "\n"))
		}
	}
}

// waitForAgent waits until the agent of n responds.
func (l *Lab) waitForAgent(ctx context.Context, n *node) error {
	ctx, cancel := context.WithTimeoutCause(ctx, l.opts.Timeout, ErrTimeout)
	defer cancel()
	for {
		rows, err := listNodes(ctx, n)
		if err == nil && selfRow(rows) != nil {
			return nil
		}
		if perr := process.Sleep(ctx, waitInterval); perr != nil {
			return fmt.Errorf("wait for the agent of %s: %w: %w", n.Name, perr, err)
		}
	}
}
