package trial

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
)

// fixture simulates a machine that can lose power between any two durable steps.
type fixture struct {
	t     rapid.TB
	dir   string
	store *Store
	steps int // until the power fails; negative: never
	up    time.Duration
	// reconciles is true if new configurations change the reconcile stage.
	reconciles bool
}

type powerLoss struct{}

func newFixture(t rapid.TB, dir string) *fixture {
	f := &fixture{t: t, dir: dir, steps: -1}
	for _, sub := range []string{"oem", "etc"} {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, sub), 0o755))
	}
	f.edit("first")
	f.runStage("first")
	f.powerOn()
	return f
}

func (f *fixture) file() string { return filepath.Join(f.dir, "oem", "90_custom.yaml") }

func (f *fixture) text() string {
	text, err := os.ReadFile(f.file())
	require.NoError(f.t, err)
	return string(text)
}

// edit simulates a manual edit of the configuration.
func (f *fixture) edit(text string) {
	require.NoError(f.t, os.WriteFile(f.file(), []byte(text), 0o600))
}

// runStage simulates a stage that writes a file.
func (f *fixture) runStage(text string) {
	require.NoError(f.t, os.WriteFile(filepath.Join(f.dir, "etc", "network"), []byte(text), 0o644))
}

func (f *fixture) network() string {
	text, err := os.ReadFile(filepath.Join(f.dir, "etc", "network"))
	require.NoError(f.t, err)
	return string(text)
}

// powerOn starts a boot with an empty run directory.
func (f *fixture) powerOn() {
	run := filepath.Join(f.dir, "run")
	require.NoError(f.t, os.RemoveAll(run))
	f.up = time.Second
	f.store = New(filepath.Join(f.dir, "oem", "muster"), run, func() (time.Duration, error) { return f.up, nil })
	f.store.onStep = func(string) {
		if f.steps--; f.steps == -1 {
			panic(powerLoss{})
		}
	}
}

// interrupted calls do and reports whether the power failed during the call.
func (f *fixture) interrupted(do func() error) (interrupted bool) {
	defer func() {
		switch r := recover(); r.(type) {
		case nil:
		case powerLoss:
			interrupted = true
		default:
			panic(r)
		}
	}()
	require.NoError(f.t, do())
	return false
}

// boot simulates the boot stages and then the agent's start.
func (f *fixture) boot() (interrupted bool) {
	f.powerOn()
	return f.interrupted(func() error {
		if err := f.store.RecordStart(StartedByStages); err != nil {
			return err
		}
		f.runStage(f.text())
		return f.store.RecordStart(StartedByAgent)
	})
}

func (f *fixture) state() State {
	s, err := f.store.Read()
	require.NoError(f.t, err)
	return s
}

func (f *fixture) begin(text string, machine bool) error {
	next := Options{Reboot: machine, Reconciles: f.reconciles}
	if err := f.store.Prepare(); err != nil {
		return err
	}
	return f.store.Begin(f.file(), []byte(text), []byte("own"), Version{Revision: text}, next)
}

func TestConfigTrial_RollsBackIfNeverCommitted(t *testing.T) {
	for _, machine := range []bool{true, false} {
		t.Run(fmt.Sprint("machine ", machine), func(t *testing.T) {
			f := newFixture(t, t.TempDir())
			require.NoError(t, f.begin("bad", machine))
			require.Equal(t, "bad", f.text())
			require.Equal(t, machine, f.store.RestartPending())
			for range maxStarts {
				require.False(t, f.boot())
				require.Equal(t, "bad", f.text(), "a power cut does not cause a rollback")
			}
			require.False(t, f.boot())
			require.Equal(t, "first", f.text())
			require.Equal(t, "first", f.network())
			s := f.state()
			require.Nil(t, s.Trial)
			require.Equal(t, "bad", s.Rejected.Version.Revision)
			require.Equal(t, condition.ConfigStartsExhausted.New("count", 2), s.Rejected.Reason)
		})
	}
}

func TestConfigTrial_RollsBackCrashLoopWithoutReboot(t *testing.T) {
	f := newFixture(t, t.TempDir())
	require.NoError(t, f.begin("bad", false))
	for range maxStarts {
		f.up += time.Minute
		require.NoError(t, f.store.RecordStart(StartedByAgent))
		require.Equal(t, "bad", f.text())
	}
	f.up += 4 * time.Second
	runs, err := f.store.SinceStart()
	require.NoError(t, err)
	require.Equal(t, 4*time.Second, runs, "the deadline is measured from the start of the trial")
	require.NoError(t, f.store.RecordStart(StartedByAgent))
	require.Equal(t, "first", f.text())
}

func TestConfigTrial_RollsBackToLastCommitted(t *testing.T) {
	f := newFixture(t, t.TempDir())
	require.NoError(t, f.begin("good", true))
	require.False(t, f.boot())
	require.NoError(t, f.store.Commit())
	require.Equal(t, Version{Digest: Digest([]byte("good")), Revision: "good"}, f.state().Current())
	local, err := os.ReadFile(filepath.Join(f.dir, "oem", MachineFile))
	require.NoError(t, err)
	require.Equal(t, "own", string(local))

	require.NoError(t, f.begin("bad", true))
	require.False(t, f.boot())
	require.ErrorIs(t, f.begin("another", false), errTrialInProgress)
	from, err := f.store.Rollback(condition.ConfigLostAllPeers.New())
	require.NoError(t, err)
	require.True(t, from.Reboot)
	require.Equal(t, "good", f.text())
	require.False(t, f.boot())
	require.Equal(t, "good", f.network())
	require.Equal(t, &Rejection{
		Version: Version{Digest: Digest([]byte("bad")), Revision: "bad"}, Reason: condition.ConfigLostAllPeers.New(),
	}, f.state().Rejected)
	require.Equal(t, "good", f.state().Current().Revision)
	from, err = f.store.Rollback(condition.ConfigBrokeDNS.New())
	require.NoError(t, err)
	require.Nil(t, from)
}

func TestConfigTrial_KeepsConfigurationIfStateIsCorrupt(t *testing.T) {
	f := newFixture(t, t.TempDir())
	require.NoError(t, f.begin("good", false))
	require.NoError(t, os.WriteFile(f.store.path(stateFile), []byte("{"), 0o600))
	require.False(t, f.boot())
	require.Equal(t, "good", f.text())
	require.Empty(t, f.state())
	require.FileExists(t, f.store.path(stateFile+".damaged"))
}

func TestConfigTrial_RebootsToRollBackStagesAfterCrashLoop(t *testing.T) {
	f := newFixture(t, t.TempDir())
	require.NoError(t, f.begin("bad", true))
	require.False(t, f.boot())
	for range maxStarts {
		require.NoError(t, f.store.RecordStart(StartedByAgent))
	}
	require.Equal(t, "first", f.text())
	require.True(t, f.store.RestartPending(), "undoing its stages requires a reboot")
	require.False(t, f.boot())
	require.Equal(t, "first", f.network())
	require.NotNil(t, f.state().Rejected)
}

func TestConfigTrial_RebootsToRollBackReconcileStage(t *testing.T) {
	f := newFixture(t, t.TempDir())
	f.reconciles = true
	require.NoError(t, f.begin("bad", false))
	require.False(t, f.store.RestartPending(), "no boot applied it")
	require.NoError(t, f.store.RecordStart(StartedByAgent))
	f.runStage("bad")
	_, err := f.store.Rollback(condition.ConfigLostAllPeers.New())
	require.NoError(t, err)
	require.True(t, f.store.RestartPending())
	f.powerOn()
	require.NoError(t, f.store.RecordStart(StartedByStages))
	require.Equal(t, "first", f.text())
	require.NotNil(t, f.state().Rejected)
}

func TestConfigTrial_EditDuringTrialRejectsRevision(t *testing.T) {
	f := newFixture(t, t.TempDir())
	require.False(t, f.state().Current().IsEdited, "the site has no configuration yet")
	require.NoError(t, f.begin("good", false))
	require.NoError(t, f.store.RecordStart(StartedByAgent))
	f.edit("by hand")
	require.False(t, f.boot())
	require.Equal(t, "by hand", f.text())
	require.True(t, f.state().Current().IsEdited)
	require.Empty(t, f.state().Current().Revision)
	require.Equal(t, "good", f.state().Rejected.Version.Revision)
}

// After any sequence of events, the machine settles on a configuration that was committed or edited by hand.
func TestConfigTrial_AlwaysSettlesOnGoodConfiguration(t *testing.T) {
	root, err := os.MkdirTemp("/dev/shm", "muster-trial-") // on a disk, each history takes a second
	require.NoError(t, err)
	defer os.RemoveAll(root)
	n := 0
	rapid.Check(t, func(t *rapid.T) {
		n++
		f := newFixture(t, filepath.Join(root, fmt.Sprint(n)))
		started, good := map[string]bool{}, []string{"first"}
		boots := func() {
			for f.boot() {
				f.steps = -1
			}
			started[f.text()] = true
		}
		for i := range rapid.IntRange(1, 8).Draw(t, "events") {
			text := fmt.Sprint("text ", i)
			f.steps = rapid.IntRange(-1, 9).Draw(t, "power lasts for steps")
			interrupted := false
			switch rapid.SampledFrom([]string{"begin", "boot", "good", "back", "person"}).Draw(t, "event") {
			case "begin":
				machine := rapid.Bool().Draw(t, "machine")
				f.reconciles = rapid.Bool().Draw(t, "reconciles")
				interrupted = f.interrupted(func() error {
					if err := f.begin(text, machine); !errors.Is(err, errTrialInProgress) {
						return err
					}
					return nil
				})
				if !interrupted && !f.store.RestartPending() {
					interrupted = f.interrupted(func() error { return f.store.RecordStart(StartedByAgent) })
					started[f.text()] = true
				}
			case "boot":
				interrupted = true
			case "good":
				if s := f.state(); s.Trial != nil && !s.Trial.IsRollingBack() && !f.store.RestartPending() {
					good = append(good, f.text())
					interrupted = f.interrupted(f.store.Commit)
				}
			case "back":
				if s := f.state(); s.Trial != nil && s.Trial.Starts > 0 && !f.store.RestartPending() {
					interrupted = f.interrupted(func() error { _, err := f.store.Rollback(condition.AgentUnresponsive.New()); return err })
				}
			case "person":
				good = append(good, text)
				f.edit(text)
			}
			if interrupted {
				boots()
			}
		}
		f.steps = -1
		for range maxStarts + 2 {
			boots()
		}
		s := f.state()
		require.Nil(t, s.Trial)
		require.True(t, slices.Contains(good, f.text()), "unexpected text %q", f.text())
		require.Equal(t, f.text(), f.network(), "the stages ran with the final text")
		if s.Rejected != nil && s.Rejected.Reason.Code != condition.ConfigEdited {
			require.True(t, started[s.Rejected.Version.Revision], "%q never started", s.Rejected.Version.Revision)
		}
	})
}

func TestTimeToReady_ExcludesLongWaits(t *testing.T) {
	for _, c := range []struct{ began, ready, took time.Duration }{
		{20 * time.Second, time.Minute, time.Minute},
		{5 * time.Minute, 9 * time.Minute, 9 * time.Minute},
		{20 * time.Second, 3 * time.Hour, maxStartDuration},         // it waited for the site to bootstrap
		{700 * time.Hour, 700*time.Hour + time.Minute, time.Minute}, // a package installation made it a node
	} {
		up := c.began
		st := New(t.TempDir(), t.TempDir(), func() (time.Duration, error) { return up, nil })
		up = c.ready
		require.NoError(t, st.MarkReady())
		up += time.Hour
		require.NoError(t, st.MarkReady())
		took, err := st.TimeToReady()
		require.NoError(t, err)
		require.Equal(t, c.took, took)
	}
}
