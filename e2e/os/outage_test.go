package os_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// After an error ext4 rejects writes but otherwise appears normal. A reboot repairs it, so the node must reboot itself.
func TestDiskError_MachineRebootsAndRecovers(t *testing.T) {
	parallel(t)
	m := startFormed(t, vm.Options{})
	identity := m.identity()
	m.rebootWith("echo of the test >/sys/fs/ext4/$(basename $(findmnt -no SOURCE /usr/local))/trigger_fs_error")
	m.waitReady()
	m.sh("touch /usr/local/writable && ls /oem/muster/disk-restart")
	require.Equal(t, identity, m.identity())
	require.Equal(t, "active", m.bootReport().Slot)
}

func TestDHCP_MachineKeepsAddressDuringOutage(t *testing.T) {
	parallel(t)
	m := startFormed(t, vm.Options{})
	addresses := func() string {
		return m.sh(`ip -4 -o address show scope global | awk '$2 != "muster0" {print $4}'`)
	}
	require.NoError(t, m.net.StartDHCP(t.Context(), 10, 39, 2*time.Minute))
	m.rebootWith("systemctl reboot")
	var previous string
	m.eventually(readyTimeout, "an address", func() bool { previous = addresses(); return previous != "" })

	m.net.StopDHCP()
	m.eventually(readyTimeout, "the lease ends", func() bool {
		_, err := m.try("journalctl -b -u systemd-networkd | grep 'connection considered critical'")
		return err == nil
	})
	require.Equal(t, previous, addresses())

	m.rebootWith("systemctl reboot")
	m.eventually(readyTimeout, "the address that it had", func() bool { return addresses() == previous })
	require.NoError(t, m.net.StartDHCP(t.Context(), 40, 69, 12*time.Hour))
	m.eventually(readyTimeout, "another, and no other", func() bool {
		current := addresses()
		return current != previous && !strings.Contains(current, "\n")
	})
}
