package osupgrade

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade"
)

func TestPreload_DelaysTheRolloutUntilItHasEnded(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*fixture)
		reads  int
	}{
		"it succeeds":           {func(r *fixture) { r.readError = nil }, 1},
		"it fails":              {func(r *fixture) { r.readError = unix.ENOSPC }, 1},
		"the Node is not Ready": {func(r *fixture) { r.k3s.NodeReady = false }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t)
				r.k3s.NodeReady, r.readError = true, upgrade.ErrBusy
				r.runUntil("a good image", r.assessor.IsSettled)
				r.decide(target)
				r.runUntil("several attempts", func() bool { return r.reads > 5 })
				require.Equal(t, v2, r.slots[upgrade.Staged])
				require.False(t, r.state().Staged)

				r.reads = 0
				c.change(r)
				r.runUntil("the new image", func() bool { return r.boot.Image == v2 && r.good[v2] })
				require.Equal(t, c.reads, r.reads)
			})
		})
	}
}
