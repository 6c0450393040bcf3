package assessment

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/upgrade"
)

var (
	imageOne = strings.Repeat("1", 64)
	imageTwo = strings.Repeat("2", 64)
)

// fakeSlots is a machine that booted imageTwo from the active slot, with imageOne in the passive slot.
type fakeSlots struct {
	boot         upgrade.Boot
	bootErr      error
	onTrial      bool
	otherGood    bool
	busy         bool
	marked       int
	inconclusive int
	bad          condition.List
	up           bool
	tries        int
	password     string
	oemErr       error
	otherLevel   int
	last         *upgrade.LastUpgrade
	armed        []string // ids
	encrypted    []string // labels
}

func newSlots() *fakeSlots {
	return &fakeSlots{boot: upgrade.Boot{Slot: upgrade.Active, Image: imageTwo}, onTrial: true, otherGood: true}
}

func (f *fakeSlots) Booted() (upgrade.Boot, error)          { return f.boot, f.bootErr }
func (f *fakeSlots) IsOnTrial() (bool, error)               { return f.onTrial, f.bootErr }
func (f *fakeSlots) MarkInconclusive(upgrade.Options) error { f.inconclusive++; return nil }

func (f *fakeSlots) Arm(_ context.Context, id string, _ upgrade.Options) (upgrade.Result, error) {
	f.armed = append(f.armed, id)
	return upgrade.Result{ID: id}, nil
}

func (f *fakeSlots) State(context.Context, bool) (upgrade.State, error) {
	return upgrade.State{Booted: f.boot.Slot, Encrypted: f.encrypted, LastUpgrade: f.last, Slots: map[string]upgrade.SlotState{
		upgrade.Active:  {Version: "v2", Digest: upgrade.Digest(imageTwo), FeatureLevel: 1},
		upgrade.Passive: {Version: "v1", Digest: upgrade.Digest(imageOne), Good: f.otherGood, FeatureLevel: f.otherLevel},
	}}, nil
}

func (f *fakeSlots) PendingDigest() (string, error) { return "", nil }

func (f *fakeSlots) WithImage(string, func(string) error) error { return nil }

func (f *fakeSlots) MarkBooted(maxTries int) error {
	f.up, f.tries = true, cmp.Or(maxTries, f.tries)
	return nil
}

func (f *fakeSlots) SetMenuPassword(hash string) error {
	f.password = hash
	return f.oemErr
}

func (f *fakeSlots) Refresh(context.Context, upgrade.Options) error { return nil }

func (f *fakeSlots) SetSiteLevel(int) error { return nil }

func (f *fakeSlots) MarkGood(upgrade.Options) error {
	if f.busy {
		return upgrade.ErrBusy
	}
	f.marked++
	return nil
}

func (f *fakeSlots) RecordBad(reason condition.Condition, _ upgrade.Options) error {
	f.bad = append(f.bad, reason)
	return nil
}

// fakeHost is a machine that counts its reboots.
type fakeHost struct {
	reboots     int
	uptime      time.Duration
	restarts    int
	restartsErr error
}

func (h *fakeHost) Reboot(context.Context) error               { h.reboots++; return nil }
func (h *fakeHost) Uptime() (time.Duration, error)             { return h.uptime, nil }
func (h *fakeHost) AgentRestarts(context.Context) (int, error) { return h.restarts, h.restartsErr }

// assessorFixture is a BootAssessor whose node reports a given observation.
type assessorFixture struct {
	*BootAssessor
	fakeHost
	t           *testing.T
	slots       *fakeSlots
	agent       controllertest.Agent
	observation Observation
}

func newAssessorFixture(t *testing.T, slots *fakeSlots) *assessorFixture {
	dir := t.TempDir()
	f := &assessorFixture{t: t, slots: slots}
	var err error
	f.BootAssessor, err = NewBootAssessor(BootConfig{
		Env: f.agent.Env(nil), Slots: slots, StateDir: dir, RunDir: dir, Deadline: testDeadline, MaxTries: 4,
		Node: f, Host: f,
	})
	require.NoError(t, err)
	require.NotNil(t, f.BootAssessor)
	return f
}

func (f *assessorFixture) Observe(context.Context) Observation { return f.observation }

func (f *assessorFixture) events() (messages []string) {
	for _, e := range f.agent.Events() {
		messages = append(messages, e.Message)
	}
	return messages
}

// advance runs the assessor for d, and returns its last conditions.
func (f *assessorFixture) advance(d time.Duration) (last condition.List) {
	for end := time.Now().Add(d); !time.Now().After(end); time.Sleep(assessmentPeriod) {
		wasSettled := f.IsSettled()
		result, err := f.Reconcile(f.t.Context(), nil)
		require.NoError(f.t, err)
		require.Equal(f.t, wasSettled, result.Next == 0)
		last = result.Conditions
	}
	return last
}

var deadWorker = healthyWorker.with(func(o *Observation) { o.Running, o.Kubelet, o.NodeReady = false, false, false })

func TestBootAssessor_RollsBackImageThatAloneLostRouter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent := errors.New("the gateway does not answer")
		f := newAssessorFixture(t, newSlots())
		f.observation = healthyWorker
		f.observation.RouterError = silent
		f.advance(testDeadline / 2) // the router boots more slowly than the nodes
		f.observation.IsRouterOutage = true
		require.True(t, f.advance(time.Hour).Has(condition.RouterOutage))
		require.Equal(t, api.VerdictUndecided, f.Verdict())

		f.observation.IsRouterOutage = false
		f.observation.DiskBlockage = condition.DiskFull.New("error", "no space") // it explains no loss of the network
		f.advance(testDeadline)
		require.Equal(t, condition.RouterLost.New("error", silent).List(), f.slots.bad)
		require.Zero(t, f.slots.marked)
	})
}

func TestBootAssessor_MarksHealthyImageGoodOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation = healthyWorker
		conditiontest.MatchAll(t, condition.List{
			condition.ImageOnTrial.New("image", "v2"),
			condition.NodeHealthy.New(),
			condition.TypeHealthCheckPending.Pending("has been healthy", "elapsed", 10*time.Second, "required", minHealthyDuration),
		}, f.advance(14*time.Second))
		require.Equal(t, api.VerdictUndecided, f.Verdict())
		require.NoFileExists(t, filepath.Join(f.RunDir, assessedFile))
		require.Empty(t, f.advance(time.Hour))
		require.Equal(t, 1, f.slots.marked)
		require.Equal(t, 4, f.slots.tries)
		require.Zero(t, f.reboots)
		require.Equal(t, api.VerdictGood, f.Verdict())
		require.FileExists(t, filepath.Join(f.RunDir, assessedFile))
		require.Equal(t, []string{
			"booted image v2 in the active slot", "image v2 in the active slot passed its health check",
		}, f.events())

		f.observation = deadWorker
		require.Empty(t, f.advance(time.Hour), "good images are not assessed again")
		require.Zero(t, f.reboots)
	})
}

func TestBootAssessor_ReportsMenuPasswordThatWasNotSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation, f.MenuPassword, f.slots.oemErr = healthyWorker, "a hash", errors.New("read-only file system")
		conditiontest.MatchAll(t, condition.List{condition.TypeConfigDrift.Warning("boot menu")}, f.advance(time.Hour))
		require.Equal(t, "a hash", f.slots.password)
		require.Equal(t, api.VerdictGood, f.Verdict())
	})
}

func TestBootAssessor_MarksImageInconclusiveWhileSiteIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation = healthyWorker.with(func(o *Observation) { o.NodeReady = false })
		f.advance(time.Hour)
		require.Zero(t, f.slots.inconclusive, "the other nodes are healthy")
		f.observation = f.observation.with(func(o *Observation) { o.OthersServing, o.OthersReady, o.APIReachable = 0, 0, false })
		f.advance(testDeadline - 10*time.Second)
		require.Zero(t, f.slots.inconclusive)
		f.advance(time.Hour)
		require.Equal(t, 1, f.slots.inconclusive)
		require.Zero(t, f.reboots)
	})
}

func TestBootAssessor_RollsBackIsolatedNodeWithoutBlamingImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation = deadWorker.with(func(o *Observation) {
			o.OthersServing, o.OthersReady, o.APIReachable, o.Isolated = 0, 0, false, true
		})
		f.advance(testDeadline - 10*time.Second)
		require.Zero(t, f.reboots)
		require.True(t, conditiontest.Has(f.advance(time.Minute), condition.TypeNetworkDegraded.Pending("No other node")))
		require.Equal(t, 1, f.reboots)
		require.Equal(t, 2, f.slots.inconclusive)
		require.Empty(t, f.slots.bad)
	})
}

func TestBootAssessor_DefersResultWhileUpgradeHoldsLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation, f.slots.busy = healthyWorker, true
		conditiontest.MatchAll(t, condition.List{condition.ImagePassed.New(), condition.TypeHealthCheckPending.Pending("will be recorded")},
			f.advance(time.Minute))
		f.slots.busy = false
		require.Empty(t, f.advance(time.Minute))
		require.Equal(t, 1, f.slots.marked)
	})
}

func TestBootAssessor_RecordsBadImageAndReboots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation = deadWorker
		f.advance(testDeadline - 10*time.Second)
		require.Zero(t, f.reboots)
		require.Equal(t, []condition.Code{condition.ImageFailed, condition.ComponentFailed}, f.advance(time.Minute).Codes())
		require.Equal(t, 1, f.reboots, "once")
		require.Equal(t, condition.ComponentFailed.New("component", "K3s").List(), f.slots.bad)
		require.Contains(t, f.events(), "image v2 in the active slot failed its health check; rebooting")
		require.Zero(t, f.slots.marked)
		f.advance(restart.RetryInterval)
		require.Equal(t, 2, f.reboots, "a restart that did not come is asked for again")
	})
}

func TestBootAssessor_DoesNotRebootWithoutFallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation, f.slots.otherGood = deadWorker, false
		require.Contains(t, f.advance(time.Hour).Codes(), condition.ImageFailedWithoutFallback)
		require.Zero(t, f.reboots)
		f.observation = healthyWorker
		require.Empty(t, f.advance(time.Minute))
		require.Equal(t, 1, f.slots.marked, "the image may still pass its health check")
	})
}

func TestBootAssessor_NeverFailsImageThatIsAlreadyGood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.slots.onTrial, f.observation = false, deadWorker
		require.Empty(t, f.advance(time.Hour))
		require.Zero(t, f.reboots)
		require.Zero(t, f.slots.marked, "what fell back is not in quarantine while the old image is not healthy either")
		require.FileExists(t, filepath.Join(f.RunDir, assessedFile))
		f.observation = healthyWorker
		require.Empty(t, f.advance(time.Minute))
		require.Equal(t, 1, f.slots.marked)
		require.Equal(t, []string{"booted image v2 in the active slot"}, f.events())
	})
}

func TestBootAssessor_SkipsRecoverySlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots := newSlots()
		slots.boot.Slot = upgrade.Recovery
		f := newAssessorFixture(t, slots)
		f.observation = deadWorker
		require.Empty(t, f.advance(time.Hour))
		require.Zero(t, f.reboots+slots.marked)
	})
}

func TestBootAssessor_RecordsEventWhenImageChanges(t *testing.T) {
	f := newAssessorFixture(t, newSlots())
	f.recordBoot(t.Context())
	f.recordBoot(t.Context()) // simulates an agent restart
	require.Equal(t, []string{"booted image v2 in the active slot"}, f.events())
	f.inventory.boot.Image, f.inventory.boot.Slot = imageOne, upgrade.Passive
	f.recordBoot(t.Context())
	require.Equal(t, []string{"booted image v2 in the active slot", "booted image v1 in the passive slot"},
		f.events())
	recorded, err := os.ReadFile(filepath.Join(f.StateDir, "booted"))
	require.NoError(t, err)
	require.Equal(t, imageOne, string(recorded))
}

func TestInventory_ReportsLowestFeatureLevelOfBothSlots(t *testing.T) {
	for name, c := range map[string]struct {
		running, other, site int
		unread, want         int
		tooOld, onTrial      bool
	}{
		"both":                     {running: 3, other: 3, unread: 1, want: 3},
		"the other is older":       {running: 3, other: 2, site: 2, unread: 2, want: 2},
		"the other is newer":       {running: 3, other: 4, site: 1, unread: 1, want: 3},
		"the other does not say":   {running: 3, site: 1, unread: 1, want: 1},
		"a spare that caught up":   {running: 3, other: 1, site: 2, unread: 2, want: 2, tooOld: true},
		"a spare on trial":         {running: 3, other: 1, site: 2, unread: 1, want: 1, tooOld: true, onTrial: true},
		"a spare that is outdated": {running: 2, other: 2, site: 3, unread: 2, want: 2},
	} {
		t.Run(name, func(t *testing.T) {
			slots := newSlots()
			slots.otherLevel = c.other
			j := newAssessorFixture(t, slots)
			if !c.onTrial {
				j.setVerdict(api.VerdictGood)
			}
			_, err := j.inventory.SetSiteLevel(c.site)
			require.NoError(t, err)
			f := site.Facts{FeatureLevel: c.running}
			j.ReportFacts(&f)
			require.Equal(t, c.unread, f.FeatureLevel, "slots that were not read must not raise the site's level")
			j.inventory.Refresh(t.Context())
			f = site.Facts{FeatureLevel: c.running}
			j.ReportFacts(&f)
			require.Equal(t, site.Facts{
				FeatureLevel: c.want, Slot: "active", Image: upgrade.Digest(imageTwo), ImageVersion: "v2",
				Passive: site.SlotFacts{Image: upgrade.Digest(imageOne), Version: "v1", Good: !c.tooOld},
				Verdict: j.Verdict(),
			}, f)
		})
	}
}

func TestInventory_ReportsUnencryptedDiskOnlyIfKnown(t *testing.T) {
	require.False(t, (*BootAssessor)(nil).Inventory().IsUnencrypted(), "the machine keeps its own operating system")
	slots := newSlots()
	f := newAssessorFixture(t, slots)
	require.False(t, f.inventory.IsUnencrypted(), "nobody has looked")
	slots.encrypted = []string{upgrade.LabelOEM}
	f.inventory.Refresh(t.Context())
	require.True(t, f.inventory.IsUnencrypted())
	slots.encrypted = []string{upgrade.LabelOEM, upgrade.LabelPersistent}
	f.inventory.Refresh(t.Context())
	require.False(t, f.inventory.IsUnencrypted())
}

func TestBootAssessor_IsNilWithoutSlots(t *testing.T) {
	notBooted := &fakeSlots{bootErr: upgrade.ErrNotBooted}
	for _, slots := range []Slots{nil, notBooted} {
		a, err := NewBootAssessor(BootConfig{Slots: slots})
		require.NoError(t, err)
		require.Nil(t, a)
		f := site.Facts{FeatureLevel: 7}
		a.ReportFacts(&f)
		require.Equal(t, site.Facts{FeatureLevel: 7}, f)
	}
	require.NoError(t, MarkGoodWithoutSite(notBooted, t.TempDir()))

	torn := errors.New("torn")
	a, err := NewBootAssessor(BootConfig{Slots: &fakeSlots{bootErr: torn}})
	require.ErrorIs(t, err, torn)
	require.Nil(t, a)
}

func TestBootAssessor_KeepsReportingBootProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots := newSlots()
		slots.boot.Problems = []string{"COS_PERSISTENT cannot be mounted"}
		f := newAssessorFixture(t, slots)
		conditiontest.MatchAll(t, condition.TypeBootFailed.Warning("initramfs", "problem", slots.boot.Problems[0]).List(),
			f.advance(time.Hour))
		require.True(t, f.IsSettled())
	})
}

func TestMarkGoodWithoutSite_MarksRunningImage(t *testing.T) {
	slots, dir := newSlots(), t.TempDir()
	require.NoError(t, MarkGoodWithoutSite(slots, dir))
	require.Equal(t, 1, slots.marked)
	require.FileExists(t, filepath.Join(dir, assessedFile))
}

func TestAgentCheck_FailsOverdueImageIfAgentIsDead(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*fakeSlots, *fakeHost)
		reasons []condition.Code // one for each reboot
		err     error
	}{
		"dead":            {reasons: []condition.Code{condition.AgentUnresponsive}},
		"not yet":         {change: func(_ *fakeSlots, h *fakeHost) { h.uptime -= time.Second }},
		"good already":    {change: func(s *fakeSlots, _ *fakeHost) { s.onTrial = false }},
		"not from a slot": {change: func(s *fakeSlots, _ *fakeHost) { s.bootErr = upgrade.ErrNotBooted }},
		"nothing better":  {change: func(s *fakeSlots, _ *fakeHost) { s.otherGood = false }, err: errNoFallback},
		"ends again and again": {
			change:  func(_ *fakeSlots, h *fakeHost) { h.restarts = crashLoopThreshold },
			reasons: []condition.Code{condition.AgentCrashLooping},
		},
		"restarts that are not known": {
			change:  func(_ *fakeSlots, h *fakeHost) { h.restartsErr = errors.New("no systemd") },
			reasons: []condition.Code{condition.AgentUnresponsive},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				slots, host := newSlots(), &fakeHost{uptime: testDeadline + agentGracePeriod}
				if c.change != nil {
					c.change(slots, host)
				}
				check := AgentCheck{Host: host, RunDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
				require.ErrorIs(t, check.Run(t.Context(), ImageTrial{Slots: slots, Deadline: testDeadline}), c.err)
				require.Len(t, c.reasons, host.reboots)
				require.Equal(t, c.reasons, slots.bad.Codes())
			})
		})
	}
}

func TestAgentCheck_RollsBackAnOverdueConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, host := t.TempDir(), &fakeHost{}
		file := filepath.Join(dir, "90_custom.yaml")
		require.NoError(t, os.WriteFile(file, []byte("old"), 0o600))
		store := trial.New(filepath.Join(dir, "store"), dir, host.Uptime)
		require.NoError(t, store.Prepare())
		require.NoError(t, store.Begin(file, []byte("new"), nil, trial.Version{}, trial.Options{Deadline: time.Minute}))
		check := AgentCheck{Host: host, RunDir: dir, Log: slog.New(slog.DiscardHandler)}
		rebootsAfter := func(d time.Duration) int {
			host.uptime += d
			require.NoError(t, check.Run(t.Context(), ConfigTrial{Store: store}))
			return host.reboots
		}
		require.Zero(t, rebootsAfter(time.Hour), "the trial has not started")
		require.NoError(t, store.RecordStart(trial.StartedByAgent))
		require.Zero(t, rebootsAfter(time.Minute-time.Second))
		require.Equal(t, 1, rebootsAfter(time.Second))
		state, err := store.Read()
		require.NoError(t, err)
		require.Equal(t, condition.AgentUnresponsive, state.Rejected.Reason.Code)
		require.Equal(t, 1, rebootsAfter(time.Hour), "the trial is over")
	})
}

func TestInventory_NextBootReturnsArmedImage(t *testing.T) {
	slots := newSlots()
	slots.boot = upgrade.Boot{Slot: upgrade.Active, Image: imageOne}
	f := newAssessorFixture(t, slots)
	require.Empty(t, f.inventory.NextBoot(t.Context()), "no upgrade")
	slots.last = &upgrade.LastUpgrade{To: imageTwo, Slot: upgrade.Active, Outcome: upgrade.OutcomeStarted}
	require.Equal(t, upgrade.Digest(imageTwo), f.inventory.NextBoot(t.Context()))
	slots.last.Outcome = upgrade.OutcomeRolledBack
	require.Empty(t, f.inventory.NextBoot(t.Context()), "the restart goes back")
	var none *BootAssessor
	require.Empty(t, none.Inventory().NextBoot(t.Context()))
}

func TestBootAssessor_LogsTrialProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.slots.otherGood = false
		var log bytes.Buffer
		f.Log = slog.New(slog.NewTextHandler(&log, nil))
		f.observation = deadWorker
		f.advance(testDeadline + time.Minute)
		f.observation = healthyWorker
		f.advance(time.Minute)
		var msg []string
		for line := range strings.Lines(log.String()) {
			_, message, _ := strings.Cut(line, "msg=")
			msg = append(msg, message)
		}
		require.Len(t, msg, 4, log.String())
		for i, want := range []string{"ImageOnTrial", "ImageFailedWithoutFallback", "ImageOnTrial", "ImagePassed"} {
			require.Contains(t, msg[i], " code="+want+" image="+imageTwo+` reason="`)
		}
	})
}
