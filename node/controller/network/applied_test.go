package network

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/vpn"
)

func TestAppliedConfig_SkipsUnchangedConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a appliedConfig
		var fails error
		applies := func(peer string) (called bool) {
			err := a.ensure(vpn.Config{Peers: []vpn.Peer{{ID: peer}}}, func(vpn.Config) error {
				called = true
				return fails
			})
			require.Equal(t, fails, err)
			return called
		}
		require.True(t, applies("a"))
		require.False(t, applies("a"))
		require.True(t, applies("b"), "another peer")

		a.invalidate()
		require.True(t, applies("b"), "the device may be gone")
		require.False(t, applies("b"))

		time.Sleep(resyncInterval)
		require.True(t, applies("b"), "somebody may have changed it by hand")

		fails = errors.New("half of it was done")
		require.True(t, applies("c"))
		fails = nil
		require.True(t, applies("b"), "back to the configuration before the failure")
	})
}
