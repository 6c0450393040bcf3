package witness_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
)

// These histories of the model are written down, not drawn: e2e/HISTORIES.md lists them.

func TestAMachineLostWhileTheWitnessIsAwayStopsWritesUntilEitherIsBack(t *testing.T) {
	eachMachine(t, func(t *testing.T, w *world, lost *machine) {
		w.blind = map[uint64]bool{1: true, 2: true}
		require.True(t, w.writes(t), "the witness is away")
		lost.up = false
		require.False(t, w.writes(t), "a machine is lost, too")
		w.start(lost)
		require.True(t, w.writes(t), "the machine is back")

		lost.up = false
		require.False(t, w.writes(t), "the machine is lost again")
		clear(w.blind)
		require.True(t, w.writes(t), "the witness is back")
	})
}

func TestOfTwoMachinesThatAreApartTheOneThatSeesTheWitnessWrites(t *testing.T) {
	eachMachine(t, func(t *testing.T, w *world, blind *machine) {
		w.blind[blind.id] = true
		require.True(t, w.writes(t), "the witness sees only one")
		w.cut = true
		require.True(t, w.writes(t), "the machines do not see each other")
		require.Equal(t, 3-blind.id, w.ballot.Alone)
		require.Less(t, blind.applied, w.last())
	})
}

// eachMachine runs a history twice: about the machine that leads, and about the other one.
func eachMachine(t *testing.T, history func(*testing.T, *world, *machine)) {
	for name, leads := range map[string]bool{"the leader": true, "the follower": false} {
		t.Run(name, func(t *testing.T) {
			_, err := seeded(0, none, func(w *world) error {
				w.pace = 8
				require.True(t, w.writes(t))
				require.Zero(t, w.ballot.Alone)
				m := w.machines[1]
				if (m.node.Status().RaftState == raft.StateLeader) != leads {
					m = w.machines[2]
				}
				history(t, w, m)
				return w.recovers()
			})
			require.NoError(t, err)
		})
	}
}

// writes lets two minutes pass in which nothing breaks, and tells whether the second one has commits.
func (w *world) writes(t *testing.T) bool {
	t.Helper()
	const minute = steps / 8
	w.calm = 2 * minute
	require.NoError(t, w.pass(0, minute))
	before := w.commits
	require.NoError(t, w.pass(minute, 2*minute))
	return w.commits > before
}
