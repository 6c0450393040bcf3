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
)

// box is a machine that starts, is judged, and loses its power between any two steps.
type box struct {
	t      rapid.TB
	dir    string
	keeper *Keeper
	steps  int // until the power fails; negative: it does not
	up     time.Duration
	// reconciles says that the configurations have another stage reconcile.
	reconciles bool
}

type outage struct{}

func newBox(t rapid.TB, dir string) *box {
	b := &box{t: t, dir: dir, steps: -1}
	for _, folder := range []string{"oem", "etc"} {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, folder), 0o755))
	}
	b.person("first")
	b.persist("first")
	b.power()
	return b
}

func (b *box) file() string { return filepath.Join(b.dir, "oem", "90_custom.yaml") }

func (b *box) text() string {
	text, err := os.ReadFile(b.file())
	require.NoError(b.t, err)
	return string(text)
}

// person writes a configuration with an editor.
func (b *box) person(text string) { require.NoError(b.t, os.WriteFile(b.file(), []byte(text), 0o600)) }

// persist is what a stage of the configuration does to a folder that persists.
func (b *box) persist(text string) {
	require.NoError(b.t, os.WriteFile(filepath.Join(b.dir, "etc", "network"), []byte(text), 0o644))
}

func (b *box) network() string {
	text, err := os.ReadFile(filepath.Join(b.dir, "etc", "network"))
	require.NoError(b.t, err)
	return string(text)
}

// power begins a boot: what is in the run directory is gone.
func (b *box) power() {
	run := filepath.Join(b.dir, "run")
	require.NoError(b.t, os.RemoveAll(run))
	b.up = time.Second
	b.keeper = New(filepath.Join(b.dir, "oem", "muster"), run, func() (time.Duration, error) { return b.up, nil })
	b.keeper.folders = func() ([]string, error) { return []string{filepath.Join(b.dir, "etc")}, nil }
	b.keeper.step = func(string) {
		if b.steps--; b.steps == -1 {
			panic(outage{})
		}
	}
}

// unless does something, and tells whether the power has failed meanwhile.
func (b *box) unless(do func() error) (cut bool) {
	defer func() {
		switch r := recover(); r.(type) {
		case nil:
		case outage:
			cut = true
		default:
			panic(r)
		}
	}()
	require.NoError(b.t, do())
	return false
}

// boot starts the machine: its stages, and then its agent.
func (b *box) boot() (cut bool) {
	b.power()
	return b.unless(func() error {
		if err := b.keeper.Start(Stages); err != nil {
			return err
		}
		if err := b.keeper.Restore(); err != nil {
			return err
		}
		b.persist(b.text())
		return b.keeper.Start(Agent)
	})
}

func (b *box) state() State {
	s, err := b.keeper.Read()
	require.NoError(b.t, err)
	return s
}

func (b *box) begin(text string, machine bool) error {
	next := Next{Machine: machine, Reconciles: b.reconciles, Fence: 7}
	if err := b.keeper.Prepare(next.RunsStages()); err != nil {
		return err
	}
	return b.keeper.Begin(b.file(), []byte(text), []byte("own"), Text{Revision: text}, next)
}

func TestAMachineGoesBackFromAConfigurationThatNobodyCallsGood(t *testing.T) {
	for _, machine := range []bool{true, false} {
		t.Run(fmt.Sprint("machine ", machine), func(t *testing.T) {
			b := newBox(t, t.TempDir())
			require.NoError(t, b.begin("bad", machine))
			require.Equal(t, "bad", b.text())
			require.Equal(t, machine, b.keeper.Ends())
			for range maxStarts {
				require.False(t, b.boot())
				require.Equal(t, "bad", b.text(), "a power cut blames nobody")
			}
			require.False(t, b.boot())
			require.Equal(t, "first", b.text())
			require.Equal(t, "first", b.network())
			s := b.state()
			require.Nil(t, s.Trial)
			require.Equal(t, "bad", s.Refused.Text.Revision)
			require.Equal(t, "this machine started 2 times with it and was never well", s.Refused.Why)
			require.EqualValues(t, 7, s.Fence)
			require.NoDirExists(t, b.keeper.path(copiesDir))
		})
	}
}

func TestAnAgentThatEndsAgainAndAgainGoesBackInTheSameBoot(t *testing.T) {
	b := newBox(t, t.TempDir())
	require.NoError(t, b.begin("bad", false))
	for range maxStarts {
		b.up += time.Minute
		require.NoError(t, b.keeper.Start(Agent))
		require.Equal(t, "bad", b.text())
	}
	b.up += 4 * time.Second
	runs, err := b.keeper.Runs()
	require.NoError(t, err)
	require.Equal(t, 4*time.Second, runs, "its deadline counts from its own start")
	require.NoError(t, b.keeper.Start(Agent))
	require.Equal(t, "first", b.text())
}

func TestAGoodConfigurationStaysAndACorrectionLeadsBackToIt(t *testing.T) {
	b := newBox(t, t.TempDir())
	require.NoError(t, b.begin("good", true))
	require.False(t, b.boot())
	require.NoError(t, b.keeper.Good())
	require.Equal(t, Text{Digest: Digest([]byte("good")), Revision: "good"}, b.state().Now())
	own, err := os.ReadFile(filepath.Join(b.dir, "oem", MachineFile))
	require.NoError(t, err)
	require.Equal(t, "own", string(own))

	require.NoError(t, b.begin("bad", true))
	require.False(t, b.boot())
	require.ErrorIs(t, b.begin("another", false), errTries)
	from, err := b.keeper.Back("nobody hears this machine")
	require.NoError(t, err)
	require.True(t, from.Machine)
	require.Equal(t, "good", b.text())
	require.False(t, b.boot())
	require.Equal(t, "good", b.network())
	require.Equal(t, &Refusal{
		Text: Text{Digest: Digest([]byte("bad")), Revision: "bad"}, Why: "nobody hears this machine",
	}, b.state().Refused)
	require.Equal(t, "good", b.state().Now().Revision)
	from, err = b.keeper.Back("too late")
	require.NoError(t, err)
	require.Nil(t, from)
}

func TestADamagedStateIsSetAsideAndTheMachineKeepsWhatItHas(t *testing.T) {
	b := newBox(t, t.TempDir())
	require.NoError(t, b.begin("good", false))
	require.NoError(t, os.WriteFile(b.keeper.path(stateFile), []byte("{"), 0o600))
	require.False(t, b.boot())
	require.Equal(t, "good", b.text())
	require.Empty(t, b.state())
	require.FileExists(t, b.keeper.path(stateFile+".damaged"))
}

func TestAnAgentThatNeverLivesHasTheWholeMachineGoBack(t *testing.T) {
	b := newBox(t, t.TempDir())
	require.NoError(t, b.begin("bad", true))
	require.False(t, b.boot())
	for range maxStarts {
		require.NoError(t, b.keeper.Start(Agent))
	}
	require.Equal(t, "first", b.text())
	require.True(t, b.keeper.Ends(), "what its stages did is undone by a restart alone")
	require.False(t, b.boot())
	require.Equal(t, "first", b.network())
	require.NotNil(t, b.state().Refused)
}

func TestWhatStageReconcileDidGoesBackWithARestartOfTheMachine(t *testing.T) {
	b := newBox(t, t.TempDir())
	b.reconciles = true
	require.NoError(t, b.begin("bad", false))
	require.False(t, b.keeper.Ends(), "no start runs it")
	require.NoError(t, b.keeper.Start(Agent))
	b.persist("bad")
	_, err := b.keeper.Back("nobody hears this machine")
	require.NoError(t, err)
	require.True(t, b.keeper.Ends())
	b.power()
	require.NoError(t, b.keeper.Start(Stages))
	require.NoError(t, b.keeper.Restore())
	require.Equal(t, []string{"first", "first"}, []string{b.text(), b.network()})
	require.NotNil(t, b.state().Refused)
}

func TestWhatAPersonWroteIsTheMachinesAloneUntilItFollows(t *testing.T) {
	b := newBox(t, t.TempDir())
	require.False(t, b.state().Now().Alone, "nobody has given the site a configuration yet")
	require.NoError(t, b.begin("good", false))
	require.NoError(t, b.keeper.Start(Agent))
	b.person("by hand")
	require.False(t, b.boot())
	require.Equal(t, "by hand", b.text())
	require.True(t, b.state().Now().Alone)
	require.NoError(t, b.keeper.Follow())
	require.False(t, b.state().Now().Alone)
	require.Empty(t, b.state().Now().Revision)
}

// Whatever happens between a configuration and its verdict, the machine comes to one that did well, or that a person wrote.
func TestNoHistoryLeavesAMachineWithAConfigurationThatWasNeverGood(t *testing.T) {
	root, err := os.MkdirTemp("/dev/shm", "muster-trial-") // a disk takes a second for each history
	require.NoError(t, err)
	defer os.RemoveAll(root)
	n := 0
	rapid.Check(t, func(t *rapid.T) {
		n++
		b := newBox(t, filepath.Join(root, fmt.Sprint(n)))
		started, good := map[string]bool{}, []string{"first"}
		boots := func() {
			for b.boot() {
				b.steps = -1
			}
			started[b.text()] = true
		}
		for i := range rapid.IntRange(1, 8).Draw(t, "events") {
			text := fmt.Sprint("text ", i)
			b.steps = rapid.IntRange(-1, 9).Draw(t, "power lasts for steps")
			cut := false
			switch rapid.SampledFrom([]string{"begin", "boot", "good", "back", "person"}).Draw(t, "event") {
			case "begin":
				machine := rapid.Bool().Draw(t, "machine")
				b.reconciles = rapid.Bool().Draw(t, "reconciles")
				cut = b.unless(func() error {
					if err := b.begin(text, machine); !errors.Is(err, errTries) {
						return err
					}
					return nil
				})
				if !cut && !b.keeper.Ends() {
					cut = b.unless(func() error { return b.keeper.Start(Agent) })
					started[b.text()] = true
				}
			case "boot":
				cut = true
			case "good":
				if s := b.state(); s.Trial != nil && s.Trial.Why == "" && !b.keeper.Ends() {
					good = append(good, b.text())
					cut = b.unless(b.keeper.Good)
				}
			case "back":
				if s := b.state(); s.Trial != nil && s.Trial.Starts > 0 && !b.keeper.Ends() {
					cut = b.unless(func() error { _, err := b.keeper.Back("it is ill"); return err })
				}
			case "person":
				good = append(good, text)
				b.person(text)
			}
			if cut {
				boots()
			}
		}
		b.steps = -1
		for range maxStarts + 2 {
			boots()
		}
		s := b.state()
		require.Nil(t, s.Trial)
		require.True(t, slices.Contains(good, b.text()), "it has %q", b.text())
		require.Equal(t, b.text(), b.network(), "its stages ran after the folders were restored")
		if s.Refused != nil {
			require.True(t, started[s.Refused.Text.Revision], "%q never started", s.Refused.Text.Revision)
		}
		require.NoDirExists(t, b.keeper.path(copiesDir))
	})
}

func TestHowLongAStartTakesLeavesOutForWhatNobodyWaits(t *testing.T) {
	for _, c := range []struct{ began, ready, took time.Duration }{
		{20 * time.Second, time.Minute, time.Minute},
		{5 * time.Minute, 9 * time.Minute, 9 * time.Minute},
		{20 * time.Second, 3 * time.Hour, longestStart},             // it waited for others to found the site
		{700 * time.Hour, 700*time.Hour + time.Minute, time.Minute}, // a package made a node of it
	} {
		up := c.began
		k := New(t.TempDir(), t.TempDir(), func() (time.Duration, error) { return up, nil })
		up = c.ready
		require.NoError(t, k.Ready())
		up += time.Hour
		require.NoError(t, k.Ready())
		took, err := k.Took()
		require.NoError(t, err)
		require.Equal(t, c.took, took)
	}
}
