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
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/upgrade"
)

var (
	imageOne = strings.Repeat("1", 64)
	imageTwo = strings.Repeat("2", 64)
)

// fakeSlots is a machine whose active slot was started with imageTwo, while
// passive holds imageOne.
type fakeSlots struct {
	boot       upgrade.Boot
	bootErr    error
	onTrial    bool
	otherGood  bool
	busy       bool
	marked     int
	excused    int
	bad        []string
	up         bool
	tries      int
	otherLevel int
	last       *upgrade.LastUpgrade
	armed      []string // ids
	encrypted  []string // labels
}

func newSlots() *fakeSlots {
	return &fakeSlots{boot: upgrade.Boot{Slot: upgrade.Active, Image: imageTwo}, onTrial: true, otherGood: true}
}

func (f *fakeSlots) Booted() (upgrade.Boot, error)          { return f.boot, f.bootErr }
func (f *fakeSlots) IsOnTrial() (bool, error)               { return f.onTrial, nil }
func (f *fakeSlots) MarkInconclusive(upgrade.Options) error { f.excused++; return nil }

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

func (f *fakeSlots) MarkGood(upgrade.Options) error {
	if f.busy {
		return upgrade.ErrBusy
	}
	f.marked++
	return nil
}

func (f *fakeSlots) RecordBad(reason condition.Condition, _ upgrade.Options) error {
	f.bad = append(f.bad, reason.String())
	return nil
}

// assessorFixture is a BootAssessor whose node sees of itself what sees says.
type assessorFixture struct {
	*BootAssessor
	t           *testing.T
	slots       *fakeSlots
	observation Observation
	reboots     int
	events      []string
}

func newAssessorFixture(t *testing.T, slots *fakeSlots) *assessorFixture {
	dir := t.TempDir()
	f := &assessorFixture{t: t, slots: slots}
	f.BootAssessor = NewBootAssessor(BootConfig{
		Slots: slots, StateDir: dir, RunDir: dir, Deadline: testDeadline, MaxTries: 4,
		Observe: func(context.Context) Observation { return f.observation },
		Reboot:  func(context.Context) error { f.reboots++; return nil },
		Warn:    func(string) {},
		Event:   func(_, what, _ string) { f.events = append(f.events, what) },
		Changed: func() {},
		Log:     slog.New(slog.DiscardHandler),
	})
	require.NotNil(t, f.BootAssessor)
	return f
}

// advance lets the judge look for so long, and returns its last sentences.
func (f *assessorFixture) advance(d time.Duration) (last []string) {
	for end := time.Now().Add(d); !time.Now().After(end); time.Sleep(5 * time.Second) {
		var err error
		last, err = f.Run(f.t.Context())
		require.NoError(f.t, err)
	}
	return last
}

var deadWorker = healthyWorker.with(func(o *Observation) { o.Running, o.Kubelet, o.NodeReady = false, false, false })

func TestAnImageThatProvesGoodIsMarkedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation = healthyWorker
		require.Equal(t, []string{
			"the image v2 in the active slot is on trial: the node is healthy in its role for 10s, and must be for 20s",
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
			"booted the image v2 in the active slot", "the image v2 in the active slot proved good",
		}, f.events)

		f.observation = deadWorker
		require.Empty(t, f.advance(time.Hour), "good images are not judged again")
		require.Zero(t, f.reboots)
	})
}

func TestS23cAnImageWhoseSiteIsDownIsExcusedOnceItHadItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation = healthyWorker.with(func(o *Observation) { o.NodeReady = false })
		f.advance(time.Hour)
		require.Zero(t, f.slots.excused, "the others are well")
		f.observation = f.observation.with(func(o *Observation) { o.OthersServing, o.OthersReady, o.APIReachable = 0, 0, false })
		f.advance(testDeadline - 10*time.Second)
		require.Zero(t, f.slots.excused)
		f.advance(time.Hour)
		require.Equal(t, 1, f.slots.excused)
		require.Zero(t, f.reboots)
	})
}

func TestAnImageUnderWhichNobodyIsHeardIsLeftAndNotBlamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation = deadWorker.with(func(o *Observation) {
			o.OthersServing, o.OthersReady, o.APIReachable, o.Isolated = 0, 0, false, true
		})
		f.advance(testDeadline - 10*time.Second)
		require.Zero(t, f.reboots)
		require.Contains(t, f.advance(time.Minute)[0], "no other node was heard")
		require.Equal(t, 1, f.reboots)
		require.Equal(t, 2, f.slots.excused)
		require.Empty(t, f.slots.bad)
	})
}

func TestAMarkWaitsForAnUpgradeThatIsAtWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation, f.slots.busy = healthyWorker, true
		require.Len(t, f.advance(time.Minute), 1)
		f.slots.busy = false
		require.Empty(t, f.advance(time.Minute))
		require.Equal(t, 1, f.slots.marked)
	})
}

func TestAnImageThatIsBadIsRecordedAndTheMachineRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation = deadWorker
		f.advance(testDeadline - 10*time.Second)
		require.Zero(t, f.reboots)
		require.Contains(t, f.advance(time.Minute)[0], "is bad, the machine restarts: this node's K3s does not run")
		require.Equal(t, 1, f.reboots, "once")
		require.Len(t, f.slots.bad, 1)
		require.Contains(t, f.slots.bad[0], "K3s does not run")
		require.Contains(t, f.events, "the image v2 in the active slot is bad, the machine restarts")
		require.Zero(t, f.slots.marked)
		f.advance(restart.RetryInterval)
		require.Equal(t, 2, f.reboots, "a restart that did not come is asked for again")
	})
}

func TestAMachineWithNothingBetterIsNotRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAssessorFixture(t, newSlots())
		f.observation, f.slots.otherGood = deadWorker, false
		require.Contains(t, f.advance(time.Hour)[0], "no other image that proved good is there")
		require.Zero(t, f.reboots)
		f.observation = healthyWorker
		require.Empty(t, f.advance(time.Minute))
		require.Equal(t, 1, f.slots.marked, "it may still prove good")
	})
}

func TestAnImageThatIsGoodAlreadyIsConfirmedAndNeverBad(t *testing.T) {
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
		require.Equal(t, []string{"booted the image v2 in the active slot"}, f.events)
	})
}

func TestRecoveryIsNeverJudged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots := newSlots()
		slots.boot.Slot = upgrade.Recovery
		f := newAssessorFixture(t, slots)
		f.observation = deadWorker
		require.Empty(t, f.advance(time.Hour))
		require.Zero(t, f.reboots+slots.marked)
	})
}

func TestTheImageThatWasBootedIsToldWhenItIsAnother(t *testing.T) {
	f := newAssessorFixture(t, newSlots())
	require.NoError(t, f.recordBoot(t.Context()))
	f.bootRecorded = false // as if the agent had started again
	require.NoError(t, f.recordBoot(t.Context()))
	require.Equal(t, []string{"booted the image v2 in the active slot"}, f.events)
	f.bootRecorded, f.inventory.boot.Image, f.inventory.boot.Slot = false, imageOne, upgrade.Passive
	require.NoError(t, f.recordBoot(t.Context()))
	require.Equal(t, []string{"booted the image v2 in the active slot", "booted the image v1 in the passive slot"},
		f.events)
	recorded, err := os.ReadFile(filepath.Join(f.StateDir, "booted"))
	require.NoError(t, err)
	require.Equal(t, imageOne, string(recorded))
}

func TestANodeKnowsOnlyTheFeaturesThatBothItsSlotsKnow(t *testing.T) {
	for name, c := range map[string]struct{ running, other, want int }{
		"both":                   {3, 3, 3},
		"the other is older":     {3, 2, 2},
		"the other is newer":     {3, 4, 3},
		"the other does not say": {3, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			slots := newSlots()
			slots.otherLevel = c.other
			j := newAssessorFixture(t, slots)
			f := site.Facts{FeatureLevel: c.running}
			j.ReportFacts(&f)
			require.Equal(t, c.running, f.FeatureLevel, "before the slots were read")
			j.inventory.Refresh(t.Context())
			j.ReportFacts(&f)
			require.Equal(t, c.want, f.FeatureLevel)
			require.Equal(t, site.Facts{
				FeatureLevel: c.want, Slot: "active", Image: upgrade.Digest(imageTwo), ImageVersion: "v2",
				Passive: site.SlotFacts{Image: upgrade.Digest(imageOne), Version: "v1", FeatureLevel: max(1, c.other), Good: true},
			}, f)
		})
	}
}

func TestADiskIsCalledPlainOnlyWhereThatWasSeen(t *testing.T) {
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

func TestAMachineWithoutSlotsHasNothingToJudge(t *testing.T) {
	var warnings []string
	cfg := BootConfig{Warn: func(s string) { warnings = append(warnings, s) }, Log: slog.New(slog.DiscardHandler)}
	require.Nil(t, NewBootAssessor(cfg))
	cfg.Slots = &fakeSlots{bootErr: upgrade.ErrNotBooted}
	require.Nil(t, NewBootAssessor(cfg))
	f := site.Facts{FeatureLevel: 7}
	NewBootAssessor(cfg).ReportFacts(&f)
	require.Equal(t, site.Facts{FeatureLevel: 7}, f)
	require.NoError(t, MarkGoodWithoutSite(cfg.Slots, t.TempDir()))
	require.Empty(t, warnings)

	cfg.Slots = &fakeSlots{bootErr: errors.New("torn")}
	require.Nil(t, NewBootAssessor(cfg))
	require.Contains(t, warnings[0], "torn")
}

func TestAMachineWithoutASiteHasAGoodImage(t *testing.T) {
	slots, dir := newSlots(), t.TempDir()
	require.NoError(t, MarkGoodWithoutSite(slots, dir))
	require.Equal(t, 1, slots.marked)
	require.FileExists(t, filepath.Join(dir, assessedFile))
}

func TestADeadAgentIsJudgedInItsPlace(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*fakeSlots, *AgentCheck)
		reboots  int
		complain string
	}{
		"dead": {reboots: 1},
		"not yet": {
			change: func(_ *fakeSlots, c *AgentCheck) {
				c.Uptime = fixedUptime(testDeadline + agentGracePeriod - time.Second)
			},
		},
		"good already":    {change: func(s *fakeSlots, _ *AgentCheck) { s.onTrial = false }},
		"not from a slot": {change: func(s *fakeSlots, _ *AgentCheck) { s.bootErr = upgrade.ErrNotBooted }},
		"nothing better": {
			change: func(s *fakeSlots, _ *AgentCheck) { s.otherGood = false }, complain: "no other slot",
		},
		"ends again and again": {
			change: func(_ *fakeSlots, c *AgentCheck) { c.Restarts = fixedRestarts(crashLoopThreshold) }, reboots: 1,
		},
		"restarts that are not known": {
			change: func(_ *fakeSlots, c *AgentCheck) { c.Restarts = unknownRestarts }, reboots: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				slots, reboots := newSlots(), 0
				check := AgentCheck{
					Slots: slots, RunDir: t.TempDir(), Deadline: testDeadline, Log: slog.New(slog.DiscardHandler),
					Uptime: fixedUptime(testDeadline + agentGracePeriod), Restarts: fixedRestarts(0),
					Reboot: func(context.Context) error { reboots++; return nil },
				}
				if c.change != nil {
					c.change(slots, &check)
				}
				err := CheckAgent(t.Context(), check)
				if c.complain == "" {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, c.complain)
				}
				require.Equal(t, c.reboots, reboots)
				require.Len(t, slots.bad, c.reboots)
			})
		})
	}
}

func fixedUptime(d time.Duration) func() (time.Duration, error) {
	return func() (time.Duration, error) { return d, nil }
}

func fixedRestarts(n int) func(context.Context) (int, error) {
	return func(context.Context) (int, error) { return n, nil }
}

func unknownRestarts(context.Context) (int, error) { return 0, errors.New("no systemd") }

func TestARestartThatTriesAnImageSaysWhich(t *testing.T) {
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

func TestTheLogSaysHowAnImageOnTrialDoes(t *testing.T) {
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
		for i, want := range []string{api.LogAssessing, api.LogBad, api.LogAssessing, api.LogGood} {
			require.Regexp(t, `^"`+want+`[^"]*" image=`+imageTwo+` reason="`, msg[i])
		}
	})
}
