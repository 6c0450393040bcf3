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
		change func(*rolling)
		reads  int
	}{
		"it succeeds":           {func(r *rolling) { r.readError = nil }, 1},
		"it fails":              {func(r *rolling) { r.readError = unix.ENOSPC }, 1},
		"the Node is not Ready": {func(r *rolling) { r.k3s.NodeReady = false }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRolling(t)
				r.k3s.NodeReady, r.readError = true, upgrade.ErrBusy
				r.until("a good image", r.judge.Settled)
				r.decide(target)
				r.until("several attempts", func() bool { return r.reads > 5 })
				require.Equal(t, v2, r.slots[upgrade.Staged])
				require.False(t, r.state().Staged)

				r.reads = 0
				c.change(r)
				r.until("the new image", func() bool { return r.boot.Image == v2 && r.good[v2] })
				require.Equal(t, c.reads, r.reads)
			})
		})
	}
}
