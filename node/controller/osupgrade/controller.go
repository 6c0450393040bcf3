package osupgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/fetcher"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

// Controller tracks the node's progress in a rollout, and puts the node on hold after a manual image change. It compares
// the machine's image with the site's target, so a machine that was offline catches up automatically.
// It is the [restart.Handler] for upgrades.
type Controller struct {
	controller.Env

	Assessor *assessment.BootAssessor
	// Inventory is nil on a machine without slots, which takes no part in rollouts.
	Inventory *assessment.Inventory
	Slots     assessment.Slots
	Fetch     *fetcher.Fetcher
	StateDir  string
	// JoinedAt is when this agent joined the site, or returned to it.
	JoinedAt time.Time

	busy   sync.Mutex // serialises Reconcile, Prepare and Apply, which alone change state
	opened bool

	mu      sync.Mutex
	state   persistedState
	request restart.Request
}

// persistedState is what the controller knows about the machine's images.
type persistedState struct {
	// Armed is the image that the controller last selected for the next boot, and LastChange is the last upgrade or
	// rollback that it has seen. Together they distinguish the controller's upgrades from manual ones.
	Armed      string `json:"armed,omitempty"`
	LastChange string `json:"last_change,omitempty"`
	// K3s holds the version of K3s in each image that has run, by digest.
	K3s map[string]skew.Version `json:"k3s,omitempty"`
}

const stateFile = "rollout.json"

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !c.Inventory.Loaded() {
		return controller.Result{}, nil
	}
	c.busy.Lock()
	defer c.busy.Unlock()
	var request restart.Request
	defer func() { c.setRequest(request) }()
	if err := c.open(ctx); err != nil {
		return controller.Result{}, err
	}
	if changed, err := c.Inventory.SetSiteLevel(roles.FeatureLevel(s.View)); err != nil {
		return controller.Result{}, err
	} else if changed {
		c.Changed()
	}
	if s.OwnLease(rollout.KindUpgrade).Fence == 0 { // under a lease, the change is the rollout's own
		if !s.RolloutState.Target.HasOS() {
			return controller.Result{}, c.recordChange(c.Inventory.LastChange())
		}
		if held, err := c.holdIfChanged(ctx, s); held || err != nil {
			return controller.Result{}, err
		}
	}
	at := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self))
	if c.canCatchUp(at) {
		request.Kind, request.Unleased = rollout.KindUpgrade, true
	}
	return controller.Result{Conditions: c.conditions(at)}, nil
}

// canCatchUp reports whether the node has the image that it needs before it may start K3s.
func (c *Controller) canCatchUp(at rollout.Progress) bool {
	return at.Step == rollout.CatchingUp && c.Inventory.Has(at.Image.Digest)
}

// conditions describes the node's progress. The restart controller adds what happens under the lease.
func (c *Controller) conditions(at rollout.Progress) condition.List {
	pending := condition.UpgradePending.New("version", at.Image.Version).List()
	// The planner's conditions include errors of other nodes, and past errors of this node. Drop them, so that they do
	// not make this node unhealthy.
	at.Conditions = slices.DeleteFunc(slices.Clone(at.Conditions), func(cause condition.Condition) bool {
		return cause.Code.Severity() == condition.Error
	})
	switch at.Step {
	case rollout.Done:
		return nil
	case rollout.Staging, rollout.CatchingUp:
		return c.Fetch.Status(at.Image.Version).List()
	case rollout.Skipped:
		return at.Conditions
	case rollout.Waiting, rollout.Soaking:
		return append(pending, at.Conditions...)
	}
	return pending
}

// Request implements [restart.Handler]. The coordinator grants the leases of a rollout without a request, so the only
// request is that of a node whose K3s version is incompatible with the masters'.
func (c *Controller) Request() restart.Request {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.request
}

func (c *Controller) setRequest(request restart.Request) {
	c.mu.Lock()
	changed := c.request != request
	c.request = request
	c.mu.Unlock()
	if changed {
		c.Changed()
	}
}

// Prepare implements [restart.Handler]. It checks that no user has changed the slots in the meantime.
func (c *Controller) Prepare(ctx context.Context, s *site.Snapshot, lease rollout.Lease) (condition.Condition, error) {
	c.busy.Lock()
	defer c.busy.Unlock()
	if err := c.open(ctx); err != nil {
		return condition.Condition{}, err
	}
	if c.Inventory.Has(lease.Subject.ID) {
		c.Inventory.Refresh(ctx)
	}
	if held, err := c.holdIfChanged(ctx, s); held || err != nil {
		return c.manualChange(), err
	}
	if !c.Inventory.Has(lease.Subject.ID) {
		return condition.TypeRolloutProgressing.Pending(
			"The staged image is no longer on the disk, so the node will fetch it again."), nil
	}
	return condition.Condition{}, nil
}

// Apply implements [restart.Handler]. It arms the image, so that the next boot tries it.
func (c *Controller) Apply(ctx context.Context, s *site.Snapshot, lease rollout.Lease) (restart.Scope, error) {
	c.busy.Lock()
	defer c.busy.Unlock()
	if err := c.open(ctx); err != nil {
		return restart.ScopeNone, err
	}
	image, needed := c.imageToArm(s, lease)
	if !needed {
		return restart.ScopeNone, nil
	}
	if err := c.updateState(func(n *persistedState) { n.Armed = image.Digest }); err != nil {
		return restart.ScopeNone, err
	}
	options := upgrade.Options{Source: cmp.Or(image.Source, "the site's rollout")}
	if _, err := c.Slots.Arm(ctx, strings.TrimPrefix(image.Digest, "sha256:"), options); err != nil {
		c.Inventory.Refresh(ctx)                     // so that the fetcher replaces a damaged image
		if c.Inventory.IsQuarantined(image.Digest) { // it was tried, and the power failed before that was recorded
			return restart.ScopeNone, nil
		}
		return restart.ScopeNone, err
	}
	return restart.ScopeMachine, nil
}

// imageToArm returns the image that the lease names. Without a lease, it returns the image that the node needs to catch
// up with the masters.
func (c *Controller) imageToArm(s *site.Snapshot, lease rollout.Lease) (image rollout.Image, needed bool) {
	view := s.Rollout(time.Now())
	view.State = rollout.Apply(view.State, rollout.ReleaseLease{ID: string(s.Self)})
	wanted := rollout.MachineProgress(view, string(s.Self))
	if lease.Fence == 0 {
		return wanted.Image, c.canCatchUp(wanted)
	}
	image = lease.Image()
	isLostAndObsolete := !c.Inventory.Has(image.Digest) && wanted.Image.Digest != image.Digest
	// The image runs already if the power failed after it was armed.
	return image, !c.Inventory.IsRunning(image.Digest) && !isLostAndObsolete
}

// Settled implements [restart.Handler].
func (c *Controller) Settled() bool { return c.Inventory != nil && c.Assessor.IsSettled() }

// masterDiscoveryDelay is how long a returning node waits to see which K3s the masters run.
const masterDiscoveryDelay = 15 * time.Second

// K3sBlockedReason returns why K3s must not start yet. After months without power, its version may be incompatible with
// the masters', so the node upgrades to their image first. It does not wait for an image that it cannot get.
func (c *Controller) K3sBlockedReason(s *site.Snapshot) condition.Condition {
	target := s.RolloutState.TargetK3s()
	if c.Inventory == nil || target.IsZero() {
		return condition.Condition{}
	}
	c.mu.Lock()
	own, known := c.state.K3s[c.Inventory.Running()]
	c.mu.Unlock()
	switch {
	case known && (own.IsZero() || own.Minor == target.Minor):
		return condition.Condition{}
	case time.Since(c.JoinedAt) < masterDiscoveryDelay:
		return condition.TypeNodeStarting.Pending("K3s will start once the node knows which K3s version the masters run.")
	case !known: // the disk may be full
		return condition.Condition{}
	}
	at := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self))
	isAvailable := s.RolloutState.Source(at.Image.Digest) != "" && !c.Inventory.IsQuarantined(at.Image.Digest)
	if at.Step != rollout.CatchingUp || !isAvailable {
		return condition.Condition{}
	}
	return condition.First(at.Conditions...)
}

// holdIfChanged excludes this node from the rollout if a user has chosen its image.
func (c *Controller) holdIfChanged(ctx context.Context, s *site.Snapshot) (held bool, err error) {
	change := c.Inventory.LastChange()
	isManual := change.Image != "" && change.Image != c.state.Armed && !s.RolloutState.Target.Matches(change.Image)
	if change.ID == c.state.LastChange || !isManual {
		return false, c.recordChange(change)
	}
	reason := c.manualChange()
	hold := rollout.Hold{ID: string(s.Self), HoldInfo: rollout.HoldInfo{Reason: reason.List()}}
	if committed, err := s.CommitRollout(ctx, c.Ledger, hold); err != nil || !committed {
		return false, err
	}
	c.Event("rollout", "the node is excluded from rollouts until a user resumes it", reason.String())
	return true, c.recordChange(change)
}

func (c *Controller) manualChange() condition.Condition {
	if c.Inventory.LastChange().RolledBack {
		return condition.ManualRollback.New()
	}
	return condition.ManualUpgrade.New()
}

func (c *Controller) recordChange(change assessment.Change) error {
	if change.ID == c.state.LastChange {
		return nil
	}
	return c.updateState(func(n *persistedState) { n.LastChange = change.ID })
}

// open reads the state once, and records the version of K3s in the running image.
func (c *Controller) open(ctx context.Context) error {
	switch {
	case c.opened:
		return nil
	case c.Inventory == nil:
		return errors.New("the machine has no A/B slots to upgrade")
	case !c.Inventory.Loaded():
		c.Inventory.Refresh(ctx)
	}
	var before persistedState
	err := durable.ReadJSON(filepath.Join(c.StateDir, stateFile), &before)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.Log.Warn("ignoring unreadable upgrade state", "error", err)
		before = persistedState{}
	}
	running, version := c.Inventory.Running(), k3s.VersionIn(ctx, "/")
	err = c.updateState(func(n *persistedState) {
		*n = before
		n.K3s = map[string]skew.Version{running: version}
		if other, ok := c.Inventory.Other(); ok && other.Digest != running && !before.K3s[other.Digest].IsZero() {
			n.K3s[other.Digest] = before.K3s[other.Digest]
		}
	})
	c.opened = err == nil // without the state, its own upgrades would look like manual ones
	return err
}

// updateState persists a change to the state, and then applies it in memory.
func (c *Controller) updateState(change func(*persistedState)) error {
	next := c.state
	change(&next)
	if err := durable.WriteJSON(filepath.Join(c.StateDir, stateFile), next); err != nil {
		return fmt.Errorf("save the upgrade state: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.state = next
	return nil
}

// ReportFacts adds the node's progress in a rollout. The restart controller's problem takes precedence. A result
// cannot carry these facts, because they amend those of the slots, and must change together with them.
func (c *Controller) ReportFacts(f *site.Facts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.Fetch.Preload.IsPending(f.Rollout.Staged) {
		f.Rollout.Staged = ""
	}
	f.Rollout.Problem = condition.First(f.Rollout.Problem, c.Fetch.Problem())
	f.Rollout.K3s, f.Passive.K3s = c.state.K3s[f.Image], c.state.K3s[f.Passive.Image]
}
