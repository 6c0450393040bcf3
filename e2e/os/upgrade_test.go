package os_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

func TestUpgrade_ChangesVersionAndKeepsIdentity(t *testing.T) {
	parallel(t)
	m := startFormed(t, vm.Options{})
	// The iSCSI, NFS and Wi-Fi clients start only when they are used.
	require.NotRegexp(t, `rpc|iscsid|wpa_|blkmapd`, m.sh("ps -e -o comm"))
	require.NotRegexp(t, `:111\s|v_str`, m.sh("ss -Hln -A inet,vsock"))
	identity := m.identity()
	old := m.state()
	require.Equal(t, "active", old.Booted)
	require.Equal(t, "v1", old.Slots["active"].Version)

	v2 := bareSystem.push(t, "v2")
	m.upgrade(v2)
	written := m.state()
	require.Equal(t, slot{Version: "v2", Digest: v2.digest()}, written.Slots["active"], "not tried yet")
	require.Equal(t, old.Slots["active"].Digest, written.Slots["passive"].Digest, "what runs is kept")
	require.Equal(t, "v1", m.version())

	m.rebootWith("muster node reboot")
	m.waitReady()
	m.waitGood()
	require.Equal(t, "v2", m.version())
	require.Equal(t, identity, m.identity())
	s := m.state()
	require.Equal(t, "active", s.Booted)
	require.Equal(t, slot{Version: "v2", Digest: v2.digest(), Good: true}, s.Slots["active"])
	require.Equal(t, "v1", s.Slots["passive"].Version)
	require.Empty(t, s.FallbackReason)
	require.Empty(t, s.Quarantined)
	require.Equal(t, "good", s.LastUpgrade["outcome"])

	t.Run("rollback", func(t *testing.T) {
		m := m.withT(t)
		m.sh("muster os rollback --yes")
		m.reboot()
		m.waitReady()
		require.Equal(t, "v1", m.version())
		require.Equal(t, identity, m.identity())
	})
}
