package os_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// dataDiskConfig continues the stages of siteConfig. Its step disconnects the virtio device that /usr/local/unplug names.
const dataDiskConfig = `  boot:
    - if: test -e /usr/local/unplug
      commands: ["cat /usr/local/unplug >/sys/bus/virtio/drivers/virtio_blk/unbind"]
data_disk:
  path: /var/lib/owner
`

func TestDataDisk_SurvivesRebootAndUpgrade(t *testing.T) {
	parallel(t)
	second := filepath.Join(t.TempDir(), "second.qcow2")
	require.NoError(t, vm.NewDisk(t.Context(), second, 2<<10))
	system := newOverlay(t, bareSystem.disk(t, testName(t), siteConfig(t, 1, false)+dataDiskConfig))
	m := startMachine(t, vm.Options{Disk: system, ExtraDisks: []string{second}})
	waitMounted := func() (device string) {
		m.waitOutput(bootTimeout, "findmnt -no LABEL /var/lib/owner", "MUSTER_DATA")
		return m.sh("findmnt -no SOURCE /var/lib/owner | tail -n 1")
	}
	requireSales := func() {
		waitMounted()
		require.Equal(t, "sales", m.sh("cat /var/lib/owner/till.db"))
	}

	t.Log("first boot")
	device := waitMounted()
	m.waitReady()
	m.waitGood()
	m.sh("echo sales >/var/lib/owner/till.db")
	require.Contains(t, m.sh("muster os reset --dry-run 2>&1"), "data disk is not erased")
	require.Contains(t, m.sh("muster os reset --erase --dry-run 2>&1"), "data disk is not erased")

	t.Log("a reboot, during which the disk is missing at first")
	m.sh("basename $(readlink /sys/block/" + filepath.Base(device) + "/device) >/usr/local/unplug")
	m.reboot()
	m.waitBooted("active", bootTimeout)
	m.waitOutput(bootTimeout, whyCommand, string(condition.DataDiskMissing))
	m.sh("! touch /var/lib/owner/till.db")
	m.sh("cat /usr/local/unplug >/sys/bus/virtio/drivers/virtio_blk/bind && rm /usr/local/unplug")
	requireSales()
	m.waitReady()

	t.Log("an upgrade")
	m.upgrade(bareSystem.push(t, "v2"))
	m.reboot()
	requireSales()
	m.waitGood()
	require.Equal(t, "v2", m.version())
	require.Empty(t, m.bootReport().Problems)

	t.Log("the remedies for a disk that the node does not know, as after a reset")
	device = waitMounted()
	choose := func(args string) {
		m.sh("systemctl stop muster && umount " + device + " && chattr -i /var/lib/owner && " +
			"rm /run/muster/data-disk.in-use /usr/local/.muster/data-disk.json /usr/local/.muster/spare/data-disk.json@* && " +
			"systemctl start muster")
		m.waitOutput(shellTimeout, whyCommand, string(condition.DataDiskNotEmpty))
		t.Log(m.sh("muster os data-disk --yes " + args + " 2>&1"))
		m.waitReady()
	}
	choose(device)
	requireSales()
	choose(device + " --wipe")
	waitMounted()
	m.sh("test ! -e /var/lib/owner/till.db")
	choose("none")
	m.sh("touch /var/lib/owner/till.db && ! findmnt " + device)
}
