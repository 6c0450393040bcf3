package witness_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"

	"github.com/muster-edge/muster/p2p/witness"
)

// These simulation histories are scripted rather than random.

func TestWitness_DoubleFailureStopsWritesUntilOneReturns(t *testing.T) {
	forEachMachine(t, func(t *testing.T, w *simulation, lost *machine) {
		w.blind = map[uint64]bool{1: true, 2: true}
		require.True(t, w.canCommit(t), "the witness is unreachable")
		lost.up = false
		require.False(t, w.canCommit(t), "a machine is lost, too")
		w.start(lost)
		require.True(t, w.canCommit(t), "the machine is back")

		lost.up = false
		require.False(t, w.canCommit(t), "the machine is lost again")
		clear(w.blind)
		require.True(t, w.canCommit(t), "the witness is back")
	})
}

func TestWitness_PartitionedSideWithWitnessCommits(t *testing.T) {
	forEachMachine(t, func(t *testing.T, w *simulation, blind *machine) {
		w.blind[blind.id] = true
		require.True(t, w.canCommit(t), "the witness reaches only one master")
		w.cut = true
		require.True(t, w.canCommit(t), "the masters are partitioned")
		require.Equal(t, [2]string{masters[2-blind.id]}, w.voteState.InSync)
		require.Less(t, blind.applied, w.last())
	})
}

// forEachMachine runs a history twice: once for the leader and once for the follower.
func forEachMachine(t *testing.T, history func(*testing.T, *simulation, *machine)) {
	for name, isLeader := range map[string]bool{"the leader": true, "the follower": false} {
		t.Run(name, func(t *testing.T) {
			_, err := seeded(0, ruleNone, func(w *simulation) error {
				w.pace = 8
				require.True(t, w.canCommit(t))
				require.Equal(t, masters, w.voteState.InSync)
				m := w.machines[1]
				if (m.node.Status().RaftState == raft.StateLeader) != isLeader {
					m = w.machines[2]
				}
				history(t, w, m)
				return w.checkRecovery()
			})
			require.NoError(t, err)
		})
	}
}

// canCommit simulates two minutes without new faults, and reports whether the second had commits.
func (w *simulation) canCommit(t *testing.T) bool {
	t.Helper()
	const minute = steps / 8
	w.calm = 2 * minute
	require.NoError(t, w.runSteps(0, minute))
	before := w.commits
	require.NoError(t, w.runSteps(minute, 2*minute))
	return w.commits > before
}

func TestWitness_LostVoteStateLosesNoWrite(t *testing.T) {
	for seed := range int64(10) {
		_, err := seeded(seed, ruleNone, func(w *simulation) error {
			lostAt := w.Intn(steps / 2)
			require.NoError(t, w.runSteps(0, lostAt))
			w.voteState = witness.VoteState{Invalid: true}
			require.NoError(t, w.runSteps(lostAt, steps))
			return w.checkRecovery()
		})
		require.NoError(t, err, "history %d", seed)
	}
}

// The witness's whole disk is reverted while one machine commits alone. Only that machine can notice.
// docs/explanation/architecture.md states this limit.
func TestWitness_RevertedDiskIsSafeOnlyIfSoloMachineAsksFirst(t *testing.T) {
	for _, asksFirst := range []bool{true, false} {
		_, err := seeded(0, ruleNone, func(w *simulation) error {
			w.pace = 8
			require.True(t, w.canCommit(t))
			backup := w.voteState
			w.machines[2].up = false
			require.True(t, w.canCommit(t))
			w.voteState, w.reverted = backup, true
			if asksFirst {
				w.canCommit(t)
				require.True(t, w.voteState.Invalid)
			}
			w.machines[1].up = false
			w.net, w.delayed, w.calm = nil, map[int][]func(){}, steps
			w.start(w.machines[2])
			return w.runSteps(0, steps/4)
		})
		require.Equal(t, asksFirst, err == nil, "%v", err)
	}
}
