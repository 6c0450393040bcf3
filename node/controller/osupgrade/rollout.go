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
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

// Rollout brings this machine to the operating system that its site is to run. Nobody tells it: it compares what it
// runs with what was decided, and so does a machine that was off for weeks. Images that it lacks are [Fetch]'s.
type Rollout struct {
	Judge            *assessment.Judge
	Inventory        *assessment.Inventory
	Slots            assessment.Slots
	StateDir, RunDir string
	Ledger           site.Proposer
	Departure        restart.Departure
	Fetch            *Fetch
	Event            func(kind, what, reason string)
	Changed          func()
	Log              *slog.Logger

	// Only Run touches the fields below.
	opened bool
	well   time.Time // since when, in this boot
	leaves uint64    // the fence of the lease for which its pods leave

	mu    sync.Mutex
	notes notes
	said  site.RolloutFacts // only what is not the Judge's
	back  uint64            // as in site.Facts
}

// notes are what this machine must know after its restart, in the state directory.
type notes struct {
	// Tried is the fence of the last lease under which it restarted.
	Tried uint64 `json:"tried,omitempty"`
	// Chosen is the image that it last armed for a rollout, and Story the upgrade that it last knew of. Another one was
	// made by hand.
	Chosen string `json:"chosen,omitempty"`
	Story  string `json:"story,omitempty"`
	// K3s are the minor versions of K3s in the images that it ran, by their digests.
	K3s map[string]int `json:"k3s,omitempty"`
}

const (
	notesFile = "rollout.json"
	// endsFile is in the run directory, which ends with the boot, once this boot ends.
	endsFile = "rollout-restarts"
)

// Run takes the next step towards the site's operating system.
func (r *Rollout) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if r.Inventory == nil || !r.Inventory.Loaded() {
		return nil, nil
	}
	if err := r.open(ctx); err != nil {
		return nil, err
	}
	lease := s.OwnLease(rollout.KindUpgrade)
	turn := lease.Fence > 0
	r.look(s, lease)
	if s.RolloutState.Target.Digest == "" && !turn {
		return nil, r.learn("")
	}
	if !turn { // else its own restart would look like somebody's
		if held, err := r.holdIfChanged(ctx, s); held || err != nil {
			return nil, err
		}
	}
	now := s.Rollout(time.Now())
	at := rollout.MachineProgress(now, string(s.Self))
	switch {
	case at.Step == rollout.Draining:
		return r.leave(ctx, s, lease)
	case at.Step == rollout.Restarting && r.notes.Tried != lease.Fence:
		now.State = rollout.Apply(now.State, rollout.ReleaseLease{ID: string(s.Self)})
		wanted := rollout.MachineProgress(now, string(s.Self)).Image
		if wanted.Digest != lease.Image.Digest && !r.Inventory.Has(lease.Image.Digest) {
			// It lost the image and need not find it again: it is back without a restart.
			return nil, r.note(func(n *notes) { n.Tried = lease.Fence })
		}
		return r.restart(ctx, lease.Image, lease.Fence)
	case at.Step == rollout.CatchingUp && r.Inventory.Has(at.Image.Digest):
		return r.restart(ctx, at.Image, r.notes.Tried)
	case r.ends():
		return r.again(ctx)
	case turn:
		if err := r.Departure.Stay(ctx, s); err != nil {
			return nil, err
		}
	}
	return r.say(at), nil
}

// seesMasters is for how long a machine that is back looks which K3s the masters run, where its own may not fit.
const seesMasters = 15 * time.Second

// Precedes says why K3s does not start on this machine yet, "" if it may: after months without power it may not fit the
// masters', and their image comes first (history S39). Nobody is kept waiting for an image that nobody can get.
func (r *Rollout) Precedes(s *site.Snapshot) string {
	target := s.RolloutState.Target.K3sMinor
	if r.Inventory == nil || target == 0 {
		return ""
	}
	r.mu.Lock()
	own, known := r.notes.K3s[r.Inventory.Running()]
	r.mu.Unlock()
	const waits = "K3s does not start on this node yet: "
	switch {
	case known && (own == 0 || own == target):
		return ""
	case time.Since(r.Departure.Since) < seesMasters:
		return waits + "it looks which version the masters run"
	case !known: // its disk may be full
		return ""
	}
	at := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self))
	if at.Step != rollout.CatchingUp || s.RolloutState.Source(at.Image.Digest) == "" || r.Inventory.IsQuarantined(at.Image.Digest) {
		return ""
	}
	return waits + at.Reason
}

// say tells people what this machine waits for.
func (r *Rollout) say(at rollout.Progress) []string {
	switch at.Step {
	case rollout.Done:
		return nil
	case rollout.Staging, rollout.CatchingUp:
		progress, problem := r.Fetch.At()
		return []string{fmt.Sprintf("this node fetches %s: %s", at.Image.Version, cmp.Or(progress, problem, "it begins"))}
	case rollout.Skipped:
		return []string{"this node stays with its image: " + at.Reason}
	case rollout.Waiting:
		return []string{fmt.Sprintf("this node restarts into %s in its turn: %s", at.Image.Version, at.Reason)}
	}
	if at.Step == rollout.Restarting {
		at.Reason = "its turn ends once it is well"
	}
	return []string{fmt.Sprintf("this node has restarted into %s: %s", at.Image.Version, at.Reason)}
}

// leave prepares the restart, and commits that there is no way back.
func (r *Rollout) leave(ctx context.Context, s *site.Snapshot, lease rollout.Lease) ([]string, error) {
	if r.leaves != lease.Fence { // an earlier turn was taken back, and pods may have come since
		r.leaves = lease.Fence
		r.Departure.Reset()
	}
	if wait := r.Departure.Take(ctx, s); wait != "" {
		r.complain(wait)
		return []string{fmt.Sprintf("this node restarts into %s: %s", lease.Image.Version, wait)}, nil
	}
	if r.Inventory.Has(lease.Image.Digest) {
		r.Inventory.Refresh(ctx) // a person may have been at the slots since
	}
	if held, err := r.holdIfChanged(ctx, s); held || err != nil {
		return nil, err
	}
	if !r.Inventory.Has(lease.Image.Digest) {
		r.complain("it fetches the image again, which is gone from its disk")
		return r.say(rollout.Progress{Step: rollout.Staging, Image: lease.Image}), nil
	}
	r.complain("")
	_, err := s.CommitRollout(ctx, r.Ledger, rollout.BeginRestart{ID: string(s.Self), Fence: lease.Fence})
	return nil, err // the next look tells whether it was committed
}

// restart has the next boot try the image, and begins it. Each of its steps may be the last one before the power fails:
// then the next boot finds the lease, and does the same again.
func (r *Rollout) restart(ctx context.Context, image rollout.Image, fence uint64) ([]string, error) {
	if r.Inventory.IsRunning(image.Digest) { // the power failed after it was armed
		return nil, r.note(func(n *notes) { n.Tried = fence })
	}
	if err := r.note(func(n *notes) { n.Chosen = image.Digest }); err != nil {
		return nil, err
	}
	o := upgrade.Options{Source: cmp.Or(image.Source, "the site's rollout")}
	if _, err := r.Slots.Arm(ctx, strings.TrimPrefix(image.Digest, "sha256:"), o); err != nil {
		r.Inventory.Refresh(ctx)                     // Fetch gets an image again that was damaged
		if r.Inventory.IsQuarantined(image.Digest) { // it has tried it, and the power failed before that was noted
			return nil, r.note(func(n *notes) { n.Tried = fence })
		}
		r.complain(err.Error())
		return nil, err
	}
	// First: an agent that is started again in this boot has not come back.
	if err := durable.WriteFile(filepath.Join(r.RunDir, endsFile), nil, 0o600); err != nil {
		return nil, fmt.Errorf("note that this boot ends: %w", err)
	}
	if err := r.note(func(n *notes) { n.Tried = fence }); err != nil {
		return nil, err
	}
	return r.again(ctx)
}

// ends tells whether this boot is about to end.
func (r *Rollout) ends() bool {
	_, err := os.Stat(filepath.Join(r.RunDir, endsFile))
	return err == nil
}

func (r *Rollout) again(ctx context.Context) ([]string, error) {
	return r.Departure.Go(ctx, func() { r.Event("rollout", "this machine restarts, in its turn", "") })
}

// look notes what the others need to know: whether this machine is back from the restart of its lease, and for how long.
func (r *Rollout) look(s *site.Snapshot, lease rollout.Lease) {
	own, _ := s.Facts(s.Self)
	if !own.Ready || !r.Judge.Settled() {
		r.well = time.Time{}
	} else if r.well.IsZero() {
		r.well = time.Now()
	}
	r.mu.Lock()
	said, back := r.said, r.back
	r.back, r.said.SoakedFence = 0, 0
	if lease.Started && r.notes.Tried == lease.Fence && !r.well.IsZero() && !r.ends() {
		r.back = lease.Fence
		if time.Since(r.well) >= s.RolloutState.Target.Soak {
			r.said.SoakedFence = lease.Fence
		}
	}
	if lease.Fence == 0 || lease.Started && r.back > 0 {
		r.said.Problem = ""
	}
	changed := r.said != said || r.back != back
	r.mu.Unlock()
	if changed {
		r.Changed()
	}
}

// complain tells the site why a step does not go on.
func (r *Rollout) complain(problem string) {
	r.mu.Lock()
	changed := r.said.Problem != problem
	r.said.Problem = problem
	r.mu.Unlock()
	if changed {
		r.Changed()
	}
}

// holdIfChanged has the site leave this machine as it is when somebody chose its image by hand.
func (r *Rollout) holdIfChanged(ctx context.Context, s *site.Snapshot) (held bool, err error) {
	story, chosen := r.Inventory.LastChange()
	switch {
	case story == r.notes.Story:
		return false, nil
	case chosen == "" || chosen == r.notes.Chosen || s.RolloutState.Target.Matches(chosen):
		return false, r.learn(story)
	}
	reason := "somebody installed another image there by hand"
	if strings.HasSuffix(story, upgrade.OutcomeRolledBack) {
		reason = "somebody rolled it back by hand"
	}
	hold := rollout.Hold{ID: string(s.Self), HoldInfo: rollout.HoldInfo{Reason: reason}}
	if committed, err := s.CommitRollout(ctx, r.Ledger, hold); err != nil || !committed {
		return false, err
	}
	r.Event("rollout", "this machine stays as it is until somebody resumes it", reason)
	return true, r.learn(story)
}

// learn notes which upgrade this machine knows of: the present one if story is "".
func (r *Rollout) learn(story string) error {
	if story == "" {
		story, _ = r.Inventory.LastChange()
	}
	if story == r.notes.Story {
		return nil
	}
	return r.note(func(n *notes) { n.Story = story })
}

// open reads the notes, and looks once which K3s is in the image that runs.
func (r *Rollout) open(ctx context.Context) error {
	if r.opened {
		return nil
	}
	var before notes
	text, err := os.ReadFile(filepath.Join(r.StateDir, notesFile))
	if err == nil {
		err = json.Unmarshal(text, &before)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.Log.Warn("what this machine did in a rollout is forgotten", "error", err)
		before = notes{}
	}
	running, minor := r.Inventory.Running(), k3s.MinorIn(ctx, "/")
	err = r.note(func(n *notes) {
		*n = before
		n.K3s = map[string]int{running: minor}
		if other, ok := r.Inventory.Other(); ok && other.Digest != running && before.K3s[other.Digest] > 0 {
			n.K3s[other.Digest] = before.K3s[other.Digest]
		}
	})
	r.opened = err == nil // without its notes it would take its own upgrades for somebody's
	return err
}

// note changes the notes, on the disk first.
func (r *Rollout) note(change func(*notes)) error {
	next := r.notes
	change(&next)
	if err := durable.WriteJSON(filepath.Join(r.StateDir, notesFile), next); err != nil {
		return fmt.Errorf("note what this machine does in a rollout: %w", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.notes = next
	return nil
}

// Tell adds to a node's facts how far it is.
func (r *Rollout) Tell(f *site.Facts) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, missing := r.Fetch.At()
	if r.back > 0 {
		f.CompletedFence = r.back
	}
	if r.Fetch.Preload.pending(f.Rollout.Staged) {
		f.Rollout.Staged = ""
	}
	f.Rollout.SoakedFence = r.said.SoakedFence
	f.Rollout.Problem = cmp.Or(r.said.Problem, missing)
	f.Rollout.K3sMinor, f.Passive.K3sMinor = r.notes.K3s[f.Image], r.notes.K3s[f.Passive.Image]
}
