package osupgrade

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/fetcher"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/controller/restart/restarttest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// errPowerCut is returned by every effect after the power has failed.
var errPowerCut = errors.New("the power failed")

// fixture is a single-node site and its boot loader, in virtual time.
type fixture struct {
	t         *testing.T
	dir       string // outlives a boot
	rig       *restarttest.Rig
	self      peer.ID
	ledger    *sitetest.Ledger
	factCache *site.FactCache
	watch     *site.Watcher

	// State on disk: the images by slot, the good ones, and the last upgrade.
	slots map[string]string
	good  map[string]bool
	last  *upgrade.LastUpgrade
	bad   []upgrade.QuarantineEntry
	// broken images never become healthy. If inconclusive is set, they are not quarantined.
	broken       map[string]bool
	inconclusive bool
	// down is set if K3s does not run with any image.
	down bool

	k3s nodeState
	// reads counts the calls of WithImage, which return readError.
	reads     int
	readError error
	// refreshed holds the running image of each call of Refresh, which returns refreshError.
	refreshed    []string
	refreshError error

	// sources holds the available images.
	sources map[string]string

	// next is what another master fetches for the next rollout.
	next site.NextImage

	// State of the current boot.
	boot      upgrade.Boot
	rebooting bool
	siteLevel int
	assessor  *assessment.BootAssessor
	fetch     *fetcher.Fetcher
	rollout   *Controller

	// cut is the number of effects until the power fails. If after is set, the interrupted effect still happens.
	cut   int
	after bool
	died  bool
	tries int // boots
}

const (
	v1 = "1111111111111111111111111111111111111111111111111111111111111111"
	v2 = "2222222222222222222222222222222222222222222222222222222222222222"
	v3 = "3333333333333333333333333333333333333333333333333333333333333333"
)

func newFixture(t *testing.T) *fixture {
	own, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:box"})
	require.NoError(t, err)
	store, err := facts.Open(t.TempDir(), own)
	require.NoError(t, err)
	r := &fixture{
		t: t, dir: t.TempDir(), self: own.ID(), cut: -1, broken: map[string]bool{},
		sources:   map[string]string{"oci:v2": v2, "oci:v3": v3},
		factCache: site.NewFactCache(own.ID(), store, slog.New(slog.DiscardHandler)),
		slots:     map[string]string{upgrade.Active: v1}, good: map[string]bool{v1: true},
	}
	id := site.NodeID(r.self)
	wanted := roles.DefaultPolicy()
	wanted.Kubernetes = false
	policy, err := wanted.MarshalJSON()
	require.NoError(t, err)
	r.ledger = sitetest.NewLedger(r.self, decisions.NewView(4,
		sitetest.Record(t, roles.KeyGenesis, 1, roles.Genesis{
			Version: 1, Site: "5a17e", Founders: []string{string(id)}, Masters: []string{string(id)}, Policy: policy,
			Range: "10.1.0.0/16", Proposer: string(id),
		}),
		sitetest.Record(t, roles.MemberKey(id), 2, roles.MemberRecord{Member: roles.Member{ID: id, Hostname: "box"}}),
		sitetest.Record(t, roles.RoleKey(id), 3, roles.RoleRecord{Role: roles.Master}),
	))
	r.watch = site.NewWatcher(r.self, r.ledger, r.factCache, nil, true)
	r.rig = restarttest.New(t, r.ledger, r.watch)
	r.rig.Proposer = r
	r.start()
	return r
}

// start simulates a boot. GRUB selects the active slot until a broken image has been tried twice.
func (r *fixture) start() {
	r.tries++
	slot := upgrade.Active
	if image := r.slots[slot]; r.broken[image] && r.last != nil && r.last.To == image && r.tries > 2 {
		slot = upgrade.Passive
	}
	r.boot = upgrade.Boot{Slot: slot, Image: r.slots[slot]}
	r.rig.Boot()
	r.startAgent()
}

func (r *fixture) startAgent() {
	r.rebooting = false
	var err error
	r.assessor, err = assessment.NewBootAssessor(assessment.BootConfig{
		Env: controllertest.Env(nil), Slots: r, StateDir: r.dir, RunDir: r.rig.RunDir, Deadline: time.Minute, MaxTries: 2,
		Node: r, Host: r,
	})
	require.NoError(r.t, err)
	inventory := r.assessor.Inventory()
	env := controllertest.Env(nil)
	r.fetch = &fetcher.Fetcher{
		Env: env, Assessor: r.assessor, Inventory: inventory, Slots: r, Site: r.watch, Stager: r, Peers: r,
		Preload: &fetcher.Preloader{Env: env, Inventory: inventory, Slots: r, K3s: &r.k3s, Root: r.dir},
	}
	r.rollout = &Controller{
		Env: controllertest.Env(r), Assessor: r.assessor, Inventory: inventory, Slots: r, StateDir: r.dir, Fetch: r.fetch,
	}
	r.rig.StartAgent(map[rollout.Kind]restart.Handler{rollout.KindUpgrade: r.rollout})
}

func (r *fixture) Reboot(context.Context) error { return r.step(func() { r.rebooting = true }) }

func (r *fixture) Observe(context.Context) assessment.Observation {
	if r.broken[r.boot.Image] {
		return assessment.Observation{StateError: condition.LedgerRecordUnreadable.New("error", "the image is broken")}
	}
	if r.down {
		return assessment.Observation{Member: true, Kubernetes: true, Role: roles.Master, Masters: 1, Connected: true}
	}
	return assessment.Observation{}
}

// step performs an effect outside the agent, or simulates the power cut.
func (r *fixture) step(effect func()) error {
	if r.cut == 0 {
		if r.after {
			effect()
		}
		r.died = true
		return errPowerCut
	}
	r.cut--
	effect()
	return nil
}

func (r *fixture) NextImage(*site.Snapshot) site.NextImage { return r.next }

func (r *fixture) Stage(_ context.Context, source string, _ int64, _ bool, _ func(image.Progress)) (upgrade.Result, error) {
	id, exists := r.sources[source]
	if !exists {
		return upgrade.Result{}, image.ErrNotFound
	}
	return upgrade.Result{Slot: upgrade.Staged, ID: id}, r.step(func() { r.slots[upgrade.Staged] = id })
}

func (r *fixture) StageApplication(context.Context, rollout.Application, bool, int64, func(image.Progress)) error {
	return errors.ErrUnsupported
}

// failingStager reports some progress, and fails with the function's error.
type failingStager func() error

func (s failingStager) Stage(_ context.Context, _ string, _ int64, _ bool, show func(image.Progress)) (upgrade.Result, error) {
	show(image.Progress{Step: "pull"})
	return upgrade.Result{}, s()
}

func (s failingStager) StageApplication(context.Context, rollout.Application, bool, int64, func(image.Progress)) error {
	return s()
}

type nodeState struct{ NodeReady bool }

func (n *nodeState) State() k3s.State { return k3s.State{NodeReady: n.NodeReady} }

func (r *fixture) WithImage(string, func(string) error) error {
	r.reads++
	return r.readError
}

func (r *fixture) Propose(ctx context.Context, txn decisions.Txn) (index uint64, err error) {
	if cut := r.step(func() { index, err = r.ledger.Propose(ctx, txn) }); cut != nil {
		return 0, cut
	}
	return index, err
}

func (r *fixture) Booted() (upgrade.Boot, error)          { return r.boot, nil }
func (r *fixture) IsOnTrial() (bool, error)               { return !r.good[r.boot.Image], nil }
func (r *fixture) MarkInconclusive(upgrade.Options) error { return nil }
func (r *fixture) SetMenuPassword(string) error           { return nil }
func (r *fixture) MarkBooted(int) error                   { return nil }

func (r *fixture) SetSiteLevel(level int) error {
	r.siteLevel = level
	return nil
}

func (r *fixture) RecordBad(condition.Condition, upgrade.Options) error { return nil }

func (r *fixture) MarkGood(upgrade.Options) error {
	return r.step(func() {
		r.good[r.boot.Image] = true
		if r.boot.Slot == upgrade.Passive && !r.inconclusive {
			r.bad = []upgrade.QuarantineEntry{{ID: r.slots[upgrade.Active]}}
		}
	})
}

func (r *fixture) Arm(_ context.Context, id string, _ upgrade.Options) (upgrade.Result, error) {
	if r.slots[upgrade.Active] != id && r.slots[upgrade.Staged] != id {
		return upgrade.Result{}, upgrade.ErrRefused
	}
	return upgrade.Result{ID: id}, r.step(func() {
		if r.slots[upgrade.Staged] != id {
			return
		}
		require.True(r.t, r.lease().Started, "an image is armed before the lease has started")
		r.slots = map[string]string{upgrade.Active: id, upgrade.Passive: r.boot.Image}
		r.last, r.tries = &upgrade.LastUpgrade{To: id, Started: time.Now(), Outcome: upgrade.OutcomeStarted}, 0
	})
}

func (r *fixture) State(context.Context, bool) (upgrade.State, error) {
	s := upgrade.State{Slots: map[string]upgrade.SlotState{}, LastUpgrade: r.last, Quarantined: r.bad}
	if r.boot.Slot == upgrade.Passive {
		s.FallbackReason = condition.BootAttemptsExhausted.New("slot", upgrade.Active)
	}
	for slot, image := range r.slots {
		s.Slots[slot] = upgrade.SlotState{Version: image[:1], Digest: upgrade.Digest(image), Good: r.good[image]}
	}
	return s, nil
}

func (r *fixture) PendingDigest() (string, error) {
	if id := r.slots[upgrade.Staged]; id != "" {
		return upgrade.Digest(id), nil
	}
	if r.last != nil && r.last.Outcome == upgrade.OutcomeStarted && r.last.To == r.slots[upgrade.Active] {
		return upgrade.Digest(r.last.To), nil
	}
	return "", nil
}

func (r *fixture) state() rollout.State {
	record, _, err := roles.Read[rollout.State](r.ledger.View(), roles.KeyRollout)
	require.NoError(r.t, err)
	return record.Value
}

func (r *fixture) lease() rollout.Lease { return r.state().Leases[r.self.String()] }

func (r *fixture) decide(ds ...rollout.Decision) {
	if r.ledger.View().IndexOf(roles.KeySettings) == 0 {
		settings := roles.Record[roles.Settings]{Value: roles.Settings{Strategy: rollout.Strategy{Soak: time.Minute}}}
		_, err := site.Commit(r.t.Context(), r.ledger, roles.KeySettings, settings, decisions.Txn{})
		require.NoError(r.t, err)
	}
	record, _, err := roles.Read[rollout.State](r.ledger.View(), roles.KeyRollout)
	require.NoError(r.t, err)
	record.Value = rollout.Apply(record.Value, ds...)
	_, err = site.Commit(r.t.Context(), r.ledger, roles.KeyRollout, record, decisions.Txn{})
	require.NoError(r.t, err)
}

// advance runs the machine and its coordinator for five seconds. A power cut reboots the machine.
func (r *fixture) advance() {
	time.Sleep(5 * time.Second)
	r.rig.Plan()
	s := r.rig.Snapshot()
	for _, run := range []func() error{
		func() error { _, err := r.assessor.Reconcile(r.t.Context(), nil); return err },
		func() error { _, err := r.fetch.Reconcile(r.t.Context(), s); return err },
		func() error { _, err := r.rollout.Reconcile(r.t.Context(), s); return err },
		func() error { _, err := r.rig.Reconcile(r.t.Context(), s); return err },
	} {
		if err := run(); r.died {
			r.cut, r.died = -1, false
			r.start()
			return
		} else if !errors.Is(err, upgrade.ErrRefused) { // the controller reports it and retries
			require.NoError(r.t, err)
		}
	}
	r.publish()
	if r.rebooting || r.rig.Due == restart.ScopeMachine {
		r.start()
	}
}

func (r *fixture) publish() site.Facts {
	f := site.Facts{Hostname: "box", Ready: !r.down}
	r.assessor.ReportFacts(&f)
	r.rig.ReportFacts(&f)
	r.rollout.ReportFacts(&f)
	r.fetch.ReportFacts(&f)
	require.NoError(r.t, r.factCache.Publish(f))
	return f
}

// runUntil advances time until ok returns true, or fails the test.
func (r *fixture) runUntil(what string, ok func() bool) {
	for range 200 {
		if ok() {
			return
		}
		r.advance()
	}
	require.Fail(r.t, "it does not come to it", "%s: %+v", what, r.state())
}

var target = rollout.Start{Origin: "test", Revision: "1", Target: rollout.Image{Digest: upgrade.Digest(v2), Version: "v2", Source: "oci:v2"}}

// upgradeScenario is the fixture as a [restarttest.Scenario].
type upgradeScenario struct{ *fixture }

func (s upgradeScenario) Publish()         { s.publish() }
func (s upgradeScenario) HasArrived() bool { return s.boot.Image == v2 && s.good[v2] }

func (s upgradeScenario) Start(booted bool) {
	if booted {
		s.start()
	} else {
		s.startAgent()
	}
}

func (s upgradeScenario) Reconcile() {
	for _, c := range []controller.Reconciler{s.assessor, s.fetch, s.rollout} {
		_, err := c.Reconcile(s.t.Context(), s.rig.Snapshot())
		require.NoError(s.t, err)
	}
}

func TestController_PassesSiteLevelToSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		level := sitetest.Record(t, roles.KeyFeature, 0, roles.Feature{Level: 2})
		_, err := r.ledger.Propose(t.Context(), decisions.Txn{}.Set(level.Key, level.Value))
		require.NoError(t, err)
		r.runUntil("the slots know the level", func() bool { return r.siteLevel == 2 })
	})
}

func TestUpgrade_SurvivesCrashes(t *testing.T) {
	restarttest.CrashEverywhere(t, func(t *testing.T) (*restarttest.Rig, restarttest.Scenario) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		return r.rig, upgradeScenario{r}
	})
}

// After a rollback, nothing else would show that the image was tried.
func TestUpgrade_DoesNotRebootWithoutSavedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.rig.DrainTime = time.Second
		r.decide(target)
		r.runUntil("the drain", func() bool { return r.rig.Cordoned })
		require.NoError(t, os.RemoveAll(r.rig.StateDir))
		time.Sleep(r.rig.DrainTime)
		_, err := r.rig.Reconcile(t.Context(), r.rig.Snapshot())
		require.ErrorIs(t, err, os.ErrNotExist)
		require.Empty(t, r.rig.Due)
		require.NoError(t, os.Mkdir(r.rig.StateDir, 0o700))
		r.runUntil("the new image", upgradeScenario{r}.HasArrived)
	})
}

// Wherever the power fails, the machine reaches the target image and returns its lease.
func TestUpgrade_CompletesAfterPowerCutAtAnyStep(t *testing.T) {
	effects := 0
	for _, after := range []bool{false, true} {
		for cut := -1; cut < 8; cut++ {
			t.Run(fmt.Sprintf("after %d effects, and the last one %v", cut, after), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := newFixture(t)
					r.runUntil("a good image", r.assessor.IsSettled)
					r.cut, r.after = cut, after
					r.decide(target)
					r.runUntil("the new image, and nobody who waits", func() bool {
						return r.boot.Image == v2 && r.good[v2] && len(r.state().Leases) == 0
					})
					effects = max(effects, -r.cut)
					require.Empty(t, r.state().HaltReason)
					require.Equal(t, v1, r.slots[upgrade.Passive])
				})
			})
		}
	}
	require.LessOrEqual(t, effects, 9, "there are more effects than this test cuts")
}

// The staged image may be gone when the lease is granted, because it was corrupt or a user staged another.
func TestUpgrade_RefetchesLostImageUnderLease(t *testing.T) {
	for _, begun := range []bool{false, true} {
		t.Run(fmt.Sprintf("begun %v", begun), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t)
				r.runUntil("a good image", r.assessor.IsSettled)
				r.decide(target)
				r.runUntil("the image", func() bool { return r.slots[upgrade.Staged] != "" })
				if begun {
					r.decide(rollout.MarkStaged{}, grantUpgrade(r.self.String(), target.Target),
						rollout.BeginRestart{ID: r.self.String(), Fence: 1})
				}
				delete(r.slots, upgrade.Staged)
				r.runUntil("the new image, and nobody who waits", func() bool {
					return r.boot.Image == v2 && r.good[v2] && len(r.state().Leases) == 0
				})
				require.Empty(t, r.state().HaltReason)
			})
		})
	}
}

// An image that has become unavailable must not block the next one.
func TestUpgrade_NewerTargetReleasesStuckLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the image", func() bool { return r.slots[upgrade.Staged] != "" })
		r.decide(rollout.MarkStaged{}, grantUpgrade(r.self.String(), target.Target),
			rollout.BeginRestart{ID: r.self.String(), Fence: 1})
		delete(r.slots, upgrade.Staged)
		delete(r.sources, target.Target.Source)
		for range 60 {
			r.advance()
		}
		newer := target
		newer.Revision, newer.Target = "2", rollout.Image{Digest: upgrade.Digest(v3), Version: "v3", Source: "oci:v3"}
		r.decide(newer)
		r.runUntil("the newer image", func() bool { return r.boot.Image == v3 && r.good[v3] && len(r.state().Leases) == 0 })
		require.Empty(t, r.state().HaltReason)
	})
}

// A pause, or the loss of another master, withdraws a lease before it has started.
func TestUpgrade_RestartsDrainTimeForEachLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.rig.DrainTime = 2 * time.Minute
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the restart lease", func() bool { return r.lease().Fence == 1 })
		r.advance()
		r.decide(rollout.Hold{HoldInfo: rollout.HoldInfo{Reason: condition.PausedByUser.New("reason", "open day").List()}})
		for range 60 {
			r.advance()
		}
		require.Zero(t, r.lease())
		require.False(t, r.rig.Cordoned)
		r.decide(rollout.Resume{})
		r.runUntil("the restart lease", func() bool { return r.lease().Fence == 2 })
		again := time.Now()
		r.runUntil("the restart", func() bool { return r.lease().Started })
		require.GreaterOrEqual(t, time.Since(again), 2*time.Minute)
	})
}

func TestUpgrade_WaitsForRestartHook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.rig.HookError = errors.New("stage muster.restart: the backup is not done")
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the restart lease", func() bool { return r.lease().Fence == 1 })
		for range 60 {
			r.advance()
		}
		require.Zero(t, r.lease())
		require.Positive(t, r.rig.HookRuns)
		require.Equal(t, condition.RestartHookFailed.New("error", r.rig.HookError), r.publish().BudgetProblem)
		r.rig.HookError = nil
		r.runUntil("the restart", func() bool { return r.boot.Image == v2 })
	})
}

func TestUpgrade_RollsBackDespiteFailingRestartHook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the upgrade", func() bool { return r.boot.Image == v2 && r.lease().Fence == 0 })
		r.rig.HookError = errors.New("stage muster.restart: the backup is not done")
		r.decide(rollout.Undo{})
		r.runUntil("the rollback", func() bool { return r.lease().Started })
		require.Equal(t, upgrade.Digest(v1), r.lease().Subject.ID)
		require.Equal(t, 2, r.rig.HookRuns)
	})
}

func TestUpgrade_RollsBackDespiteJobAndFailedDrain(t *testing.T) {
	for _, drainFails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t)
			r.runUntil("a good image", r.assessor.IsSettled)
			r.decide(target)
			r.runUntil("the upgrade", func() bool { return r.boot.Image == v2 && r.lease().Fence == 0 })
			r.rig.Protected = []admin.ProtectedPod{{Name: "shop/backup-1", IsJob: true}}
			r.rig.DrainFails = drainFails
			_, err := r.rig.RequestReboot(t.Context(), r.rig.Snapshot(), api.RebootRequest{})
			require.NoError(t, err)
			r.runUntil("a postponement", func() bool { return rollout.YieldsToRollback(r.publish().BudgetProblem) && r.lease().Fence == 0 })

			start := time.Now()
			r.decide(rollout.Undo{})
			r.runUntil("the rollback", func() bool { return r.lease().Started })
			require.Equal(t, upgrade.Digest(v1), r.lease().Subject.ID)
			require.Less(t, time.Since(start), time.Minute)
		})
	}
}

// The machine or the network may have been at fault, so a user can make it retry.
func TestUpgrade_RetriesRolledBackImageAfterResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.broken[v2], r.inconclusive = true, true
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the halt", func() bool { return r.state().IsHalted() })
		require.Equal(t, v1, r.boot.Image)
		r.broken[v2] = false
		r.decide(rollout.Resume{})
		r.runUntil("the new image", func() bool { return r.boot.Image == v2 && r.good[v2] && len(r.state().Leases) == 0 })
	})
}

func TestFetcher_PrefetchesNextImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.next = site.NextImage{Digest: upgrade.Digest(v2), Source: "oci:missing"}
		r.runUntil("a good image", r.assessor.IsSettled)
		for range 10 {
			r.advance()
		}
		require.Zero(t, r.fetch.Problem(), "nobody waits for it")

		r.next.Source = "oci:v2"
		r.runUntil("the next image", func() bool { return r.slots[upgrade.Staged] == v2 })
		require.Equal(t, v1, r.boot.Image)
		r.fetch.Stager = nil
		r.decide(target)
		r.runUntil("the target", func() bool { return r.boot.Image == v2 })
	})
}

func TestFetcher_StagesImageWhileK3sIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.down = true
		r.advance()
		r.decide(target)
		r.runUntil("the image", func() bool { return r.slots[upgrade.Staged] == v2 })
		require.False(t, r.assessor.IsSettled(), "the machine was never well in this boot")
	})
}

// `muster rollout start` stages the image on its master before the target is committed.
func TestFetcher_SkipsImageThatIsAlreadyStaged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.slots[upgrade.Staged] = v2
		r.fetch.Stager = nil
		r.decide(target)
		r.runUntil("the target", func() bool { return r.boot.Image == v2 })
	})
}

// A user who stages an image for a later reboot must get that image, whatever a master prefetches meanwhile.
func TestFetcher_PrefetchKeepsManuallyStagedImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.slots[upgrade.Staged] = v3
		r.next = site.NextImage{Digest: upgrade.Digest(v2), Source: "oci:v2"}
		for range 20 {
			r.advance()
		}
		require.Equal(t, v3, r.slots[upgrade.Staged])
		r.decide(target)
		r.runUntil("the target", func() bool { return r.boot.Image == v2 })
	})
}

// Every change in the site wakes the fetcher, including its own facts.
func TestFetcher_RateLimitsRetriesOfUnreachableImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		tries, agent := 0, new(controllertest.Agent)
		r.fetch.Env = agent.Env(nil)
		r.fetch.Stager = failingStager(func() error {
			tries++
			return image.ErrUnreachable
		})
		r.decide(target)
		s, err := r.watch.Snapshot()
		require.NoError(t, err)
		for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(time.Second) {
			_, err := r.fetch.Reconcile(t.Context(), s)
			require.NoError(t, err)
		}
		require.Equal(t, 3, tries)
		require.Equal(t, 1, agent.Changes())
		result, err := r.rollout.Reconcile(t.Context(), s)
		require.NoError(t, err)
		unreachable := condition.RegistryUnreachable.New("image", "v2", "error", image.ErrUnreachable)
		require.Equal(t, unreachable.List(), result.Conditions)

		r.fetch.Stager = r // the image is back, and no one intervenes
		r.runUntil("the target", func() bool { return r.boot.Image == v2 })
	})
}

func TestFetcher_CorruptImageHaltsRolloutUntilItIsResumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		tries := 0
		corrupt := failingStager(func() error {
			tries++
			return image.ErrDigest
		})
		r.fetch.Stager = corrupt
		r.decide(target)
		r.runUntil("the halt", func() bool { return r.state().IsHalted() })
		require.Equal(t, []condition.Code{condition.ReleaseCorrupt}, r.state().HaltReason.Codes())
		require.Empty(t, r.state().Quarantine, "the image may be pushed again")
		r.startAgent()
		r.fetch.Stager = corrupt
		for range 200 {
			r.advance()
		}
		require.Equal(t, 2, tries, "a restart of the agent does not ask for it")

		r.fetch.Stager = r
		r.decide(rollout.Resume{})
		r.runUntil("the target", func() bool { return r.boot.Image == v2 })
	})
}

func TestFetcher_RenumberingImageHaltsRolloutBeforeAnyReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		tries := 0
		r.fetch.Stager = failingStager(func() error {
			tries++
			return upgrade.ErrRenumbered
		})
		r.decide(target)
		for range 200 {
			r.advance()
		}
		require.Equal(t, []condition.Code{condition.ReleaseRenumbersUsers}, r.state().HaltReason.Codes())
		require.Equal(t, 1, tries, "unpacking it again would only wear the disk")
		require.Equal(t, v1, r.boot.Image)

		r.fetch.Stager = r // the files are gone
		r.decide(rollout.Resume{})
		r.runUntil("the target", func() bool { return r.boot.Image == v2 })
	})
}

// idleStager succeeds without staging anything.
type idleStager struct{ *fixture }

func (s idleStager) Stage(_ context.Context, source string, _ int64, _ bool, _ func(image.Progress)) (upgrade.Result, error) {
	return upgrade.Result{Slot: upgrade.Active, ID: s.sources[source], Unchanged: true}, nil
}

func TestFetcher_ReportsStagingWithoutEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.fetch.Stager = idleStager{r}
		r.decide(target)
		r.runUntil("a problem", func() bool { return !r.fetch.Problem().IsZero() })
	})
}

// The soak is one minute. The fixture runs every five seconds, and the planner sees a result one run later.
func TestUpgrade_HoldsLeaseForOneSoakOfContinuousHealth(t *testing.T) {
	for name, disturb := range map[string]func(*fixture){
		"the health check is part of the soak": func(*fixture) {},
		"a crash of the agent begins it again": func(r *fixture) {
			r.runUntil("the health check", r.assessor.IsSettled)
			r.startAgent()
		},
		"an outage after the health check begins it again": func(r *fixture) {
			r.runUntil("the health check", r.assessor.IsSettled)
			r.down = true
			r.advance()
			r.advance()
			r.down = false
		},
		"time in which the health check fails does not count": func(r *fixture) {
			r.broken[v2] = true
			for range 10 {
				r.advance()
			}
			r.broken[v2] = false
		},
		"an agent that crashes every 15 seconds does not pass": func(r *fixture) {
			for range 20 {
				r.advance()
				r.advance()
				r.advance()
				r.startAgent()
			}
			require.False(r.t, r.good[v2])
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t)
				r.runUntil("a good image", r.assessor.IsSettled)
				r.decide(target)
				r.runUntil("the new image", func() bool { return r.boot.Image == v2 })
				disturb(r)
				firstHealthy := time.Now().Add(5 * time.Second)
				r.runUntil("the end of the lease", func() bool { return r.lease().Fence == 0 })
				require.True(t, r.good[v2])
				require.Greater(t, time.Since(firstHealthy), time.Minute)
				require.Less(t, time.Since(firstHealthy), time.Minute+rollout.DefaultHealthCheckDuration)
			})
		})
	}
}

func TestUpgrade_RollsBackBadImageAndHaltsRollout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.broken[v2] = true
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the end of the rollout", func() bool { return r.state().IsHalted() })
		require.Equal(t, v1, r.boot.Image)
		require.Empty(t, r.state().Leases)
		require.Equal(t, upgrade.Digest(v2), r.state().Quarantine[0].Digest)
		require.Equal(t, condition.List{
			condition.NodeRolledBack.New("node", r.self, "image", "v2", "previous", "1"),
			condition.BootAttemptsExhausted.New("slot", upgrade.Active).About(r.self.String()),
		}, r.state().HaltReason[:2])
	})
}

func TestFetcher_DoesNotRestageImageAfterRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.broken[v2] = true
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the rollback", func() bool { return r.boot.Slot == upgrade.Passive })
		r.runUntil("the halt", func() bool {
			require.Empty(t, r.slots[upgrade.Staged])
			return r.state().IsHalted()
		})
	})
}

// A problem that is detected during staging causes no reboot.
func TestUpgrade_UnbootableImageHaltsRolloutBeforeReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.fetch.Stager = failingStager(func() error {
			r.bad = []upgrade.QuarantineEntry{{ID: v2}}
			return fmt.Errorf("%w: /bin/sh: is missing", upgrade.ErrContract)
		})
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the end of the rollout", func() bool { return r.state().IsHalted() })
		require.Contains(t, r.state().HaltReason.Explain(nil).Paragraph(), "image is not bootable: /bin/sh: is missing")
		require.Zero(t, r.state().Fence, "somebody had a turn")
		require.Equal(t, v1, r.boot.Image)
	})
}

// A manually installed image must stay on the machine.
func TestUpgrade_ManualUpgradeHoldsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.runUntil("the target", func() bool { return r.boot.Image == v2 && len(r.state().Leases) == 0 })
		require.Empty(t, r.state().Holds)

		r.slots = map[string]string{upgrade.Active: v3, upgrade.Passive: v2}
		r.last = &upgrade.LastUpgrade{To: v3, Started: time.Now(), Outcome: upgrade.OutcomeStarted}
		r.start()
		r.runUntil("a hold", func() bool { return len(r.state().Holds) > 0 })
		for range 30 {
			r.advance()
		}
		require.Equal(t, v3, r.boot.Image)
		require.Equal(t, condition.ManualUpgrade.New().List(), r.state().Holds[r.self.String()].Reason)
		s, err := r.watch.Snapshot()
		require.NoError(t, err)
		result, err := r.rollout.Reconcile(t.Context(), s)
		require.NoError(t, err)
		require.Equal(t, []condition.Code{condition.NodeHeld, condition.ManualUpgrade}, result.Conditions.Codes())
	})
}

// The slots are briefly unknown at startup. The machine must then neither mistake its last upgrade for a new one, nor
// forget the K3s version in the other slot, which it needs for a rollback.
func TestUpgrade_ResumedNodeIsNotHeldAgainAfterReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target, rollout.Hold{HoldInfo: rollout.HoldInfo{Reason: condition.PausedByUser.New("reason", "open day").List()}})
		r.slots = map[string]string{upgrade.Active: v3, upgrade.Passive: v1}
		r.last = &upgrade.LastUpgrade{To: v3, Started: time.Now(), Outcome: upgrade.OutcomeStarted}
		r.start()
		r.runUntil("a hold", func() bool { return len(r.state().Holds) > 1 })
		r.decide(rollout.Resume{ID: r.self.String()})
		require.NoError(t, r.rollout.updateState(func(n *persistedState) { n.K3s = map[string]skew.Version{upgrade.Digest(v1): {Minor: 36}} }))
		r.start()
		s, err := r.watch.Snapshot()
		require.NoError(t, err)
		_, err = r.rollout.Reconcile(t.Context(), s) // before the assessor has read the slots
		require.NoError(t, err)
		for range 10 {
			r.advance()
		}
		require.Len(t, r.state().Holds, 1, "the site's own")
		require.Equal(t, 36, r.rollout.state.K3s[upgrade.Digest(v1)].Minor)
	})
}

// An upgrade moves the running image to the other slot.
func TestUpgrade_ReportsRunningImageUntilReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.slots = map[string]string{upgrade.Active: v3, upgrade.Passive: v1}
		r.assessor.Inventory().Refresh(t.Context())
		var f site.Facts
		r.assessor.ReportFacts(&f)
		require.Equal(t, upgrade.Digest(v1), f.Image)
		require.Equal(t, "1", f.ImageVersion)
		require.Equal(t, upgrade.Digest(v3), f.Passive.Image)
	})
}

// An agent that restarts just before the reboot must not assume that the reboot has happened.
func TestUpgrade_AgentRestartIsNotMistakenForReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		r.decide(target)
		r.rig.DrainTime = time.Second
		r.runUntil("the drain", func() bool { return r.rig.Cordoned })
		time.Sleep(r.rig.DrainTime)
		r.rig.Run()
		r.startAgent()
		for range 20 {
			time.Sleep(5 * time.Second)
			upgradeScenario{r}.Reconcile()
			require.Equal(t, condition.Rebooting.New().List(), r.rig.Run())
			require.Zero(t, r.publish().CompletedFence)
		}
	})
}

// The node cannot know whether its K3s is compatible until it has seen the masters.
func TestUpgrade_DelaysK3sUntilMasterVersionIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		r.runUntil("a good image", r.assessor.IsSettled)
		start := target
		start.Target.K3s.Minor = 34
		r.decide(start)
		blockedReason := func(own map[string]skew.Version) condition.Condition {
			require.NoError(t, r.rollout.updateState(func(n *persistedState) { n.K3s = own }))
			s, err := r.watch.Snapshot()
			require.NoError(t, err)
			return r.rollout.K3sBlockedReason(s)
		}
		r.rollout.JoinedAt = time.Now()
		conditiontest.Match(t, condition.TypeNodeStarting.Pending("K3s version"), blockedReason(nil))
		require.Empty(t, blockedReason(map[string]skew.Version{upgrade.Digest(v1): {Minor: 34}}))
		conditiontest.Match(t, condition.TypeNodeStarting.Pending("K3s version"),
			blockedReason(map[string]skew.Version{upgrade.Digest(v1): {Minor: 36}}))
		time.Sleep(masterDiscoveryDelay)
		require.Empty(t, blockedReason(map[string]skew.Version{upgrade.Digest(v1): {Minor: 36}}), "it is the only master")
		require.Empty(t, blockedReason(nil), "a disk that is full keeps no cluster from starting")
	})
}

func grantUpgrade(id string, image rollout.Image) rollout.GrantLease {
	return rollout.GrantLease{ID: id, Subject: rollout.Subject{Kind: rollout.KindUpgrade, ID: image.Digest}, Image: image}
}
