package node

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

func TestPhaseTracker_AcceptsNormalSequences(t *testing.T) {
	for name, path := range map[string][]api.Phase{
		"founder": {
			api.PhaseSearching, api.PhaseFounding, api.PhaseJoining, api.PhaseConnecting, api.PhaseInstalling,
			api.PhaseRunning,
		},
		"latecomer": {
			api.PhaseSearching, api.PhaseEnrolling, api.PhaseJoining, api.PhaseConnecting, api.PhaseInstalling,
			api.PhaseRunning,
		},
		"return": {api.PhaseJoining, api.PhaseConnecting, api.PhaseUnready, api.PhaseRunning, api.PhaseUnready},
		"stuck":  {api.PhaseSearching, api.PhaseBlocked, api.PhaseEnrolling, api.PhaseJoining},
	} {
		t.Run(name, func(t *testing.T) {
			p, _, err := openPhaseTracker(filepath.Join(t.TempDir(), "phase.json"))
			require.NoError(t, err)
			require.Equal(t, api.PhaseStarting, p.get().Phase)
			for _, next := range path {
				change, err := p.set(next, condition.Condition{})
				require.NoError(t, err)
				require.Equal(t, phaseEntered, change)
			}
		})
	}
}

func TestPhaseTracker_RejectsReturnToUnjoinedPhases(t *testing.T) {
	joining := []api.Phase{api.PhaseSearching, api.PhaseFounding, api.PhaseEnrolling}
	for _, member := range []api.Phase{
		api.PhaseJoining, api.PhaseConnecting, api.PhaseInstalling, api.PhaseUnready, api.PhaseRunning,
	} {
		for _, next := range joining {
			p := &phaseTracker{
				path: filepath.Join(t.TempDir(), "phase.json"), current: phaseRecord{Phase: member},
			}
			change, err := p.set(next, condition.Condition{})
			require.ErrorIs(t, err, ErrInvalidTransition, "%s after %s", next, member)
			require.Equal(t, phaseUnchanged, change)
			require.Equal(t, member, p.get().Phase)
		}
	}
}

func TestPhaseTracker_KeepsStartTimeWhenReasonChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _, err := openPhaseTracker(filepath.Join(t.TempDir(), "phase.json"))
		require.NoError(t, err)
		_, err = p.set(api.PhaseSearching, condition.PhaseSearching.New())
		require.NoError(t, err)
		since := p.get().Since
		time.Sleep(time.Minute)

		change, err := p.set(api.PhaseSearching, condition.PhaseSearching.New())
		require.NoError(t, err)
		require.Equal(t, phaseUnchanged, change)

		change, err = p.set(api.PhaseSearching, condition.IdentityConflict.New())
		require.NoError(t, err)
		require.Equal(t, phaseReasonChanged, change)
		require.Equal(t, phaseRecord{Phase: api.PhaseSearching, Since: since, Condition: condition.IdentityConflict.New()}, p.get())

		_, err = p.set(api.PhaseFounding, condition.Condition{})
		require.NoError(t, err)
		require.Equal(t, since.Add(time.Minute), p.get().Since)
		require.Empty(t, p.get().Condition)
	})
}

func TestPhaseTracker_ReturnsPreviousPhaseAfterRestart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "phase.json")
	p, before, err := openPhaseTracker(path)
	require.NoError(t, err)
	require.Empty(t, before)
	for _, next := range []api.Phase{api.PhaseSearching, api.PhaseFounding} {
		_, err = p.set(next, condition.Condition{})
		require.NoError(t, err)
	}
	p, before, err = openPhaseTracker(path)
	require.NoError(t, err)
	require.Equal(t, api.PhaseFounding, before)
	require.Equal(t, api.PhaseStarting, p.get().Phase)
}

func TestPhaseTracker_IgnoresCorruptFile(t *testing.T) {
	for name, text := range map[string]string{
		"torn": `{"phase":"run`, "empty": "", "other": `[1]`, "zeroes": "\x00\x00\x00",
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "phase.json")
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			p, before, err := openPhaseTracker(path)
			require.NoError(t, err)
			require.Empty(t, before)
			require.Equal(t, api.PhaseStarting, p.get().Phase)
		})
	}
}

func TestPhaseTracker_ChangesPhaseWhenWriteFails(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "state")
	require.NoError(t, os.Mkdir(dir, 0o700))
	p, _, err := openPhaseTracker(filepath.Join(dir, "phase.json"))
	require.NoError(t, err)
	require.NoError(t, os.RemoveAll(dir))
	change, err := p.set(api.PhaseSearching, condition.Condition{})
	require.Error(t, err)
	require.Equal(t, phaseEntered, change)
	require.Equal(t, api.PhaseSearching, p.get().Phase)
}

func TestPhaseTransitions_ConnectEveryPhase(t *testing.T) {
	reached := map[api.Phase]bool{api.PhaseStarting: true, api.PhaseBlocked: true}
	for phase, next := range phaseTransitions {
		require.NotEmpty(t, next, phase)
		for _, n := range next {
			require.Contains(t, phaseTransitions, n)
			reached[n] = true
		}
	}
	require.Len(t, reached, len(phaseTransitions))
}

// TestPhaseTracker_KeepsFileAndMemoryConsistent performs random transitions, and checks that the file and memory agree.
func TestPhaseTracker_KeepsFileAndMemoryConsistent(t *testing.T) {
	var all []api.Phase
	for p := range phaseTransitions {
		all = append(all, p)
	}
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		path := filepath.Join(dir, "phase.json")
		p, _, err := openPhaseTracker(path)
		require.NoError(t, err)
		for range rapid.IntRange(1, 10).Draw(t, "steps") {
			was := p.get().Phase
			next := rapid.SampledFrom(all).Draw(t, "next")
			change, err := p.set(next, condition.Condition{Code: condition.Code(rapid.StringN(0, 3, -1).Draw(t, "reason"))})
			if err != nil {
				require.ErrorIs(t, err, ErrInvalidTransition)
				require.Equal(t, was, p.get().Phase)
			} else {
				require.Equal(t, next, p.get().Phase)
				require.Equal(t, was != next, change == phaseEntered)
			}
		}
		present := p.get().Phase
		_, onDisk, err := openPhaseTracker(path)
		require.NoError(t, err)
		require.Equal(t, present, onDisk)
	})
}
