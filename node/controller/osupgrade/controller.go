package osupgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

// Controller brings this machine to the operating system that its site is to run. Nobody tells it: it compares what it
// runs with what was decided, and so does a machine that was off for weeks. Images that it lacks are [Fetcher]'s.
type Controller struct {
	Assessor         *assessment.BootAssessor
	Inventory        *assessment.Inventory
	Slots            assessment.Slots
	StateDir, RunDir string
	Ledger           site.Proposer
	Sequence         restart.Sequence
	Fetch            *Fetcher
	Event            func(kind, what, reason string)
	Changed          func()
	Log              *slog.Logger

	// Only Run touches the fields below.
	opened       bool
	healthySince time.Time // since when, in this boot
	drainFence   uint64    // the fence of the lease for which its pods leave

	mu             sync.Mutex
	state          persistedState
	facts          site.RolloutFacts // only what is not the Assessor's
	completedFence uint64            // as in site.Facts
}

// persistedState are what this machine must know after its restart, in the state directory.
type persistedState struct {
	// RebootFence is the fence of the last lease under which it restarted.
	RebootFence uint64 `json:"tried,omitempty"`
	// Armed is the image that it last armed for a rollout, and LastChange the upgrade that it last knew of. Another one was
	// made by hand.
	Armed      string `json:"chosen,omitempty"`
	LastChange string `json:"story,omitempty"`
	// K3s are the minor versions of K3s in the images that it ran, by their digests.
	K3s map[string]int `json:"k3s,omitempty"`
}

const (
	stateFile = "rollout.json"
	// rebootMarkerFile is in the run directory, which ends with the boot, once this boot ends.
	rebootMarkerFile = "rollout-restarts"
)

// Run takes the next step towards the site's operating system.
func (c *Controller) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if c.Inventory == nil || !c.Inventory.Loaded() {
		return nil, nil
	}
	if err := c.open(ctx); err != nil {
		return nil, err
	}
	lease := s.OwnLease(rollout.KindUpgrade)
	hasLease := lease.Fence > 0
	c.updateFacts(s, lease)
	if s.RolloutState.Target.Digest == "" && !hasLease {
		return nil, c.recordUpgrade("")
	}
	if !hasLease { // else its own restart would look like somebody's
		if held, err := c.holdIfChanged(ctx, s); held || err != nil {
			return nil, err
		}
	}
	now := s.Rollout(time.Now())
	at := rollout.MachineProgress(now, string(s.Self))
	switch {
	case at.Step == rollout.Draining:
		return c.drain(ctx, s, lease)
	case at.Step == rollout.Restarting && c.state.RebootFence != lease.Fence:
		now.State = rollout.Apply(now.State, rollout.ReleaseLease{ID: string(s.Self)})
		wanted := rollout.MachineProgress(now, string(s.Self)).Image
		if wanted.Digest != lease.Subject.ID && !c.Inventory.Has(lease.Subject.ID) {
			// It lost the image and need not find it again: it is back without a restart.
			return nil, c.updateState(func(n *persistedState) { n.RebootFence = lease.Fence })
		}
		return c.armAndReboot(ctx, lease.Image(), lease.Fence)
	case at.Step == rollout.CatchingUp && c.Inventory.Has(at.Image.Digest):
		return c.armAndReboot(ctx, at.Image, c.state.RebootFence)
	case c.isRebooting():
		return c.reboot(ctx)
	case hasLease:
		if err := c.Sequence.Abort(ctx, s); err != nil {
			return nil, err
		}
	}
	return c.describeProgress(at), nil
}

// masterDiscoveryDelay is for how long a machine that is back looks which K3s the masters run, where its own may not fit.
const masterDiscoveryDelay = 15 * time.Second

// K3sBlockedReason says why K3s does not start on this machine yet, "" if it may: after months without power it may not fit the
// masters', and their image comes first (history S39). Nobody is kept waiting for an image that nobody can get.
func (c *Controller) K3sBlockedReason(s *site.Snapshot) string {
	target := s.RolloutState.Target.K3sMinor
	if c.Inventory == nil || target == 0 {
		return ""
	}
	c.mu.Lock()
	own, known := c.state.K3s[c.Inventory.Running()]
	c.mu.Unlock()
	const prefix = "K3s does not start on this node yet: "
	switch {
	case known && (own == 0 || own == target):
		return ""
	case time.Since(c.Sequence.JoinedAt) < masterDiscoveryDelay:
		return prefix + "it looks which version the masters run"
	case !known: // its disk may be full
		return ""
	}
	at := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self))
	if at.Step != rollout.CatchingUp || s.RolloutState.Source(at.Image.Digest) == "" || c.Inventory.IsQuarantined(at.Image.Digest) {
		return ""
	}
	return prefix + at.Conditions.Explain(nil).Paragraph()
}

// describeProgress tells people what this machine waits for.
func (c *Controller) describeProgress(at rollout.Progress) []string {
	switch at.Step {
	case rollout.Done:
		return nil
	case rollout.Staging, rollout.CatchingUp:
		return []string{c.Fetch.Status(at.Image.Version).String()}
	case rollout.Skipped:
		return []string{"this node stays with its image: " + at.Conditions.Explain(nil).Paragraph()}
	case rollout.Waiting:
		return []string{fmt.Sprintf("this node restarts into %s in its turn: %s", at.Image.Version, at.Conditions.Explain(nil).Paragraph())}
	}
	if at.Step == rollout.Restarting {
		at.Conditions = condition.FromText("its turn ends once it is well")
	}
	return []string{fmt.Sprintf("this node has restarted into %s: %s", at.Image.Version, at.Conditions.Explain(nil).Paragraph())}
}

// drain prepares the restart, and commits that there is no way back.
func (c *Controller) drain(ctx context.Context, s *site.Snapshot, lease rollout.Lease) ([]string, error) {
	if c.drainFence != lease.Fence { // an earlier turn was taken back, and pods may have come since
		c.drainFence = lease.Fence
		c.Sequence.Reset()
	}
	if wait := c.Sequence.Prepare(ctx, s); wait != "" {
		c.setProblem(wait)
		return []string{fmt.Sprintf("this node restarts into %s: %s", lease.Version, wait)}, nil
	}
	if c.Inventory.Has(lease.Subject.ID) {
		c.Inventory.Refresh(ctx) // a person may have been at the slots since
	}
	if held, err := c.holdIfChanged(ctx, s); held || err != nil {
		return nil, err
	}
	if !c.Inventory.Has(lease.Subject.ID) {
		c.setProblem("it fetches the image again, which is gone from its disk")
		return c.describeProgress(rollout.Progress{Step: rollout.Staging, Image: lease.Image()}), nil
	}
	c.setProblem("")
	_, err := s.CommitRollout(ctx, c.Ledger, rollout.BeginRestart{ID: string(s.Self), Fence: lease.Fence})
	return nil, err // the next look tells whether it was committed
}

// armAndReboot has the next boot try the image, and begins it. Each of its steps may be the last one before the power fails:
// then the next boot finds the lease, and does the same again.
func (c *Controller) armAndReboot(ctx context.Context, image rollout.Image, fence uint64) ([]string, error) {
	if c.Inventory.IsRunning(image.Digest) { // the power failed after it was armed
		return nil, c.updateState(func(n *persistedState) { n.RebootFence = fence })
	}
	if err := c.updateState(func(n *persistedState) { n.Armed = image.Digest }); err != nil {
		return nil, err
	}
	o := upgrade.Options{Source: cmp.Or(image.Source, "the site's rollout")}
	if _, err := c.Slots.Arm(ctx, strings.TrimPrefix(image.Digest, "sha256:"), o); err != nil {
		c.Inventory.Refresh(ctx)                     // Fetch gets an image again that was damaged
		if c.Inventory.IsQuarantined(image.Digest) { // it has tried it, and the power failed before that was noted
			return nil, c.updateState(func(n *persistedState) { n.RebootFence = fence })
		}
		c.setProblem(err.Error())
		return nil, err
	}
	// First: an agent that is started again in this boot has not come back.
	if err := durable.WriteFile(filepath.Join(c.RunDir, rebootMarkerFile), nil, 0o600); err != nil {
		return nil, fmt.Errorf("note that this boot ends: %w", err)
	}
	if err := c.updateState(func(n *persistedState) { n.RebootFence = fence }); err != nil {
		return nil, err
	}
	return c.reboot(ctx)
}

// isRebooting tells whether this boot is about to end.
func (c *Controller) isRebooting() bool {
	_, err := os.Stat(filepath.Join(c.RunDir, rebootMarkerFile))
	return err == nil
}

func (c *Controller) reboot(ctx context.Context) ([]string, error) {
	return c.Sequence.Reboot(ctx, func() { c.Event("rollout", "this machine restarts, in its turn", "") })
}

// updateFacts notes what the others need to know: whether this machine is back from the restart of its lease, and for how long.
func (c *Controller) updateFacts(s *site.Snapshot, lease rollout.Lease) {
	own, _ := s.Facts(s.Self)
	if !own.Ready || !c.Assessor.IsSettled() {
		c.healthySince = time.Time{}
	} else if c.healthySince.IsZero() {
		c.healthySince = time.Now()
	}
	c.mu.Lock()
	facts, completed := c.facts, c.completedFence
	c.completedFence, c.facts.SoakedFence = 0, 0
	if lease.Started && c.state.RebootFence == lease.Fence && !c.healthySince.IsZero() && !c.isRebooting() {
		c.completedFence = lease.Fence
		if time.Since(c.healthySince) >= s.RolloutState.Target.Soak {
			c.facts.SoakedFence = lease.Fence
		}
	}
	if lease.Fence == 0 || lease.Started && c.completedFence > 0 {
		c.facts.Problem = ""
	}
	changed := !reflect.DeepEqual(c.facts, facts) || c.completedFence != completed
	c.mu.Unlock()
	if changed {
		c.Changed()
	}
}

// setProblem tells the site why a step does not go on.
func (c *Controller) setProblem(problem string) {
	c.mu.Lock()
	changed := c.facts.Problem != problem
	c.facts.Problem = problem
	c.mu.Unlock()
	if changed {
		c.Changed()
	}
}

// holdIfChanged has the site leave this machine as it is when somebody chose its image by hand.
func (c *Controller) holdIfChanged(ctx context.Context, s *site.Snapshot) (held bool, err error) {
	last := c.Inventory.LastChange()
	change, chosen := last.ID, last.Image
	switch {
	case change == c.state.LastChange:
		return false, nil
	case chosen == "" || chosen == c.state.Armed || s.RolloutState.Target.Matches(chosen):
		return false, c.recordUpgrade(change)
	}
	reason := "somebody installed another image there by hand"
	if last.RolledBack {
		reason = "somebody rolled it back by hand"
	}
	hold := rollout.Hold{ID: string(s.Self), HoldInfo: rollout.HoldInfo{Reason: condition.FromText(reason)}}
	if committed, err := s.CommitRollout(ctx, c.Ledger, hold); err != nil || !committed {
		return false, err
	}
	c.Event("rollout", "this machine stays as it is until somebody resumes it", reason)
	return true, c.recordUpgrade(change)
}

// recordUpgrade notes which upgrade this machine knows of: the present one if story is "".
func (c *Controller) recordUpgrade(change string) error {
	if change == "" {
		change = c.Inventory.LastChange().ID
	}
	if change == c.state.LastChange {
		return nil
	}
	return c.updateState(func(n *persistedState) { n.LastChange = change })
}

// open reads the notes, and looks once which K3s is in the image that runs.
func (c *Controller) open(ctx context.Context) error {
	if c.opened {
		return nil
	}
	var before persistedState
	text, err := os.ReadFile(filepath.Join(c.StateDir, stateFile))
	if err == nil {
		err = json.Unmarshal(text, &before)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.Log.Warn("what this machine did in a rollout is forgotten", "error", err)
		before = persistedState{}
	}
	running, minor := c.Inventory.Running(), k3s.MinorIn(ctx, "/")
	err = c.updateState(func(n *persistedState) {
		*n = before
		n.K3s = map[string]int{running: minor}
		if other, ok := c.Inventory.Other(); ok && other.Digest != running && before.K3s[other.Digest] > 0 {
			n.K3s[other.Digest] = before.K3s[other.Digest]
		}
	})
	c.opened = err == nil // without its notes it would take its own upgrades for somebody's
	return err
}

// updateState changes the notes, on the disk first.
func (c *Controller) updateState(change func(*persistedState)) error {
	next := c.state
	change(&next)
	if err := durable.WriteJSON(filepath.Join(c.StateDir, stateFile), next); err != nil {
		return fmt.Errorf("note what this machine does in a rollout: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.state = next
	return nil
}

// ReportFacts adds to a node's facts how far it is.
func (c *Controller) ReportFacts(f *site.Facts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fetchErr := c.Fetch.Problem().String()
	if c.completedFence > 0 {
		f.CompletedFence = c.completedFence
	}
	if c.Fetch.Preload.isPending(f.Rollout.Staged) {
		f.Rollout.Staged = ""
	}
	f.Rollout.SoakedFence = c.facts.SoakedFence
	f.Rollout.Problem = cmp.Or(c.facts.Problem, fetchErr)
	f.Rollout.K3sMinor, f.Passive.K3sMinor = c.state.K3s[f.Image], c.state.K3s[f.Passive.Image]
}
