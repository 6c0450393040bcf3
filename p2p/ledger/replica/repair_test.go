package replica

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

func mustRepair(t require.TestingT, dir string) *Replica {
	r, err := OpenOrRepair(dir, generations.Site{ID: "s"}, &brokenDisk{}, &notify.Notifier{}, repair.Journal{Dir: dir})
	require.NoError(t, err)
	return r
}

func TestReplica_NeverShowsOlderStateAfterDamage(t *testing.T) {
	repairtest.SkipSyncs(t)
	base := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(base, "")
		require.NoError(t, err)
		r := mustRepair(t, dir)
		var log []Command
		var images []repairtest.Image
		for i := range rapid.Uint64Range(1, 4).Draw(t, "commands") {
			images = append(images, repairtest.Capture(t, dir))
			log = append(log, testCommand(t, i, i+1))
			require.NoError(t, r.Follow(log))
			if rapid.Bool().Draw(t, "compact") {
				require.NoError(t, r.WriteSnapshot(r.state))
			}
		}
		want := r.View()
		name := rapid.SampledFrom(repairtest.Capture(t, dir).Names()).Draw(t, "file")
		at := float64(rapid.IntRange(0, 10).Draw(t, "at")) / 10
		earlier := images[rapid.IntRange(0, len(images)-1).Draw(t, "earlier")]
		rapid.SampledFrom(repairtest.Faults).Draw(t, "fault").Apply(t, dir, name, at, earlier)

		for _, c := range log { // with a restart at every step of the rebuild
			require.NoError(t, r.Close())
			if r = mustRepair(t, dir); r.IsRebuilding() {
				require.Empty(t, r.View().List(""))
			} else {
				require.Equal(t, want.List(""), r.View().List(""))
			}
			require.NoError(t, r.Follow([]Command{c}))
		}
		require.Equal(t, want.List(""), r.View().List(""))
		require.LessOrEqual(t, len(repair.Journal{Dir: dir}.Recent()), 1)
		require.NoError(t, r.Close())
	})
}

func TestReplica_RebuildsOnlyFromCommittedCommands(t *testing.T) {
	dir := t.TempDir()
	log := []Command{testCommand(t, 0, 2), testCommand(t, 0, 4), testCommand(t, 0, 5)}
	r := mustRepair(t, dir)
	r.Apply(log[:2])
	require.NoError(t, r.Close())
	repairtest.Emptied.Apply(t, dir, logFile, 0, nil)

	r = mustRepair(t, dir)
	defer r.Close()
	r.Rebuild([]Command{log[0], {Index: 4, Data: log[2].Data}})
	require.True(t, r.IsRebuilding(), "a deposed leader's entry")
	r.Rebuild(log)
	require.Equal(t, uint64(4), r.View().Index())
}
