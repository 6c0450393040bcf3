package os_test

import (
	"crypto/rand"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/internal/process"
)

// dataDiskConfig continues the stages of siteConfig. Its step disconnects the virtio device that /usr/local/unplug names.
const dataDiskConfig = `  boot:
    - if: test -e /usr/local/unplug
      commands: ["cat /usr/local/unplug >/sys/bus/virtio/drivers/virtio_blk/unbind"]
data_disk:
  path: /var/lib/longhorn
`

func TestDataDisk_SurvivesRebootAndUpgrade(t *testing.T) {
	parallel(t)
	second := filepath.Join(t.TempDir(), "second.qcow2")
	require.NoError(t, vm.NewDisk(t.Context(), second, 2<<10))
	system := newOverlay(t, bareSystem.disk(t, testName(t), siteConfig(t, 1, false)+dataDiskConfig))
	m := startMachine(t, vm.Options{Disk: system, ExtraDisks: []string{second}})
	waitMounted := func() (device string) {
		m.waitOutput(bootTimeout, "findmnt -no LABEL /var/lib/longhorn", "MUSTER_DATA")
		return m.sh("findmnt -no SOURCE /var/lib/longhorn | tail -n 1")
	}
	requireSales := func() {
		waitMounted()
		require.Equal(t, "sales", m.sh("cat /var/lib/longhorn/till.db"))
	}

	t.Log("first boot")
	device := waitMounted()
	m.waitReady()
	m.waitGood()
	m.sh("echo sales >/var/lib/longhorn/till.db")
	require.Contains(t, m.sh("muster os reset --dry-run 2>&1"), "data disk is not erased")
	require.Contains(t, m.sh("muster os reset --erase --dry-run 2>&1"), "data disk is not erased")

	t.Log("a reboot, during which the disk is missing at first")
	m.sh("basename $(readlink /sys/block/" + filepath.Base(device) + "/device) >/usr/local/unplug")
	m.reboot()
	m.waitBooted("active", bootTimeout)
	m.waitOutput(bootTimeout, whyCommand, string(condition.DataDiskMissing))
	m.sh("! touch /var/lib/longhorn/till.db")
	m.sh("cat /usr/local/unplug >/sys/bus/virtio/drivers/virtio_blk/bind && rm /usr/local/unplug")
	requireSales()
	m.waitReady()

	t.Log("a larger disk")
	enlargeDataDisk(m, second)
	requireSales()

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
		m.sh(stopAndForget(device) + " && systemctl start muster")
		m.waitOutput(shellTimeout, whyCommand, string(condition.DataDiskNotEmpty))
		t.Log(m.sh("muster os data-disk --yes " + args + " 2>&1"))
		m.waitReady()
	}
	choose(device)
	requireSales()
	choose(device + " --wipe")
	waitMounted()
	m.sh("test ! -e /var/lib/longhorn/till.db")
	choose("none")
	m.sh("touch /var/lib/longhorn/till.db && ! findmnt " + device)
}

// enlargeDataDisk enlarges a data disk of 2 GiB while the machine is off, and waits until its file system has grown.
func enlargeDataDisk(m *machine, disk string) {
	m.t.Helper()
	m.powerOff()
	runCommand(m.t, "qemu-img", "resize", "-q", disk, "4G")
	m.powerOn()
	m.waitOutput(bootTimeout, "findmnt -no LABEL,SIZE /var/lib/longhorn | tr -s ' '", "MUSTER_DATA 3.")
	m.waitReady()
}

// stopAndForget returns a script that stops the agent, and makes the mounted data disk unknown to it.
func stopAndForget(device string) string {
	return "systemctl stop muster && umount " + device + " && chattr -i /var/lib/longhorn && " +
		"rm /run/muster/data-disk.in-use /usr/local/.muster/data-disk.json /usr/local/.muster/spare/data-disk.json@*"
}

func TestDataDisk_IsEncryptedWithSystemDisk(t *testing.T) {
	parallel(t)
	const mapping = "/dev/mapper/muster-data"
	second := filepath.Join(t.TempDir(), "second.qcow2")
	require.NoError(t, vm.NewDisk(t.Context(), second, 2<<10))
	config, owner := encryptedConfig(t, 1)
	system := newOverlay(t, bareSystem.disk(t, testName(t), config+dataDiskConfig))
	m := startMachine(t, vm.Options{Disk: system, ExtraDisks: []string{second}, TPM: true})
	marker := rand.Text()
	waitMounted := func() {
		m.waitReady()
		m.waitOutput(bootTimeout, "findmnt -no SOURCE /var/lib/longhorn", mapping)
	}
	requireMarkers := func() {
		waitMounted()
		require.Equal(t, marker, m.sh("head -n 1 /var/lib/longhorn/till.db"))
		require.Equal(t, marker, m.sh("head -n 1 /usr/local/till.db"))
	}

	t.Log("first boot")
	waitMounted()
	m.waitGood()
	requireEncrypted(t, m)
	m.sh("yes " + marker + " | head -c 1M >/usr/local/till.db && cp /usr/local/till.db /var/lib/longhorn/ && sync")
	key, err := process.Pipe(t.Context(), m.sh("cat /oem/muster-disk/recovery.age")+"\n", "age", "-d", "-i", owner)
	require.NoError(t, err)
	require.Contains(t, m.sh("muster os reset --dry-run 2>&1"), "needs this machine's recovery key")

	t.Log("a reboot, with a larger disk")
	enlargeDataDisk(m, second)
	requireMarkers()

	t.Log("an upgrade")
	m.upgrade(bareSystem.push(t, "v2"))
	m.reboot()
	requireMarkers()
	m.waitGood()
	require.Equal(t, "v2", m.version())
	require.Empty(t, m.bootReport().Problems)

	t.Log("an agent restart")
	m.sh("systemctl restart muster")
	requireMarkers()

	t.Log("a disk with the key of an earlier installation")
	previousKey := strings.Repeat("A", len(key))
	device := "/dev/" + m.sh("ls /sys/block/$(basename $(readlink -f "+mapping+"))/slaves")
	m.sh(stopAndForget(mapping) + " && printf " + previousKey + " >/run/previous.key && " +
		"cryptsetup luksChangeKey --pbkdf pbkdf2 --pbkdf-force-iterations 1000 --key-file /oem/muster/disk.key " +
		"--keyslot-cipher aes-xts-plain64 --keyslot-key-size 512 " + device + " /run/previous.key")
	m.sh("systemctl start muster")
	m.waitOutput(bootTimeout, whyCommand, string(condition.DataDiskNotEmpty))
	require.Contains(t, m.sh("! muster os data-disk --yes "+device+" </dev/null 2>&1"), "wrong recovery key")
	t.Log(m.sh("muster os data-disk --yes " + device + " </run/previous.key 2>&1"))
	requireMarkers()

	t.Log("both disks on the host")
	m.powerOff()
	data := flatten(t, second)
	for _, disk := range []string{flatten(t, m.disk), data} {
		require.False(t, fileContains(t, disk, marker), "%s has the marker", disk)
		require.False(t, fileContains(t, disk, key), "%s has the key", disk)
	}
	open := func(key string) error {
		_, err := process.Pipe(t.Context(), key, "cryptsetup", "open", "--test-passphrase", "--key-file", "-", data)
		return err
	}
	require.NoError(t, open(key))
	require.Error(t, open(previousKey))
}
