package os_test

import (
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// requireLayout checks the mounts and state that every boot must have, with any firmware.
func requireLayout(t *testing.T, m *machine) {
	t.Helper()
	requireLayoutAndVersion(t, m, "v1")
}

func requireLayoutAndVersion(t *testing.T, m *machine, version string) {
	t.Helper()
	_, err := m.try("touch /usr/lib/not-writable")
	require.ErrorContains(t, err, "Read-only file system")
	require.Regexp(t, `^ro,`, m.sh("findmnt -no OPTIONS /"))
	require.Equal(t, "overlay", m.sh("findmnt -no FSTYPE /etc"))
	require.Equal(t, "COS_PERSISTENT", m.sh("findmnt -no LABEL /usr/local"))
	require.Equal(t, "COS_PERSISTENT", m.sh("findmnt -no LABEL /var/lib/owner"), "the configuration's own")
	require.Equal(t, "COS_OEM", m.sh("findmnt -no LABEL /oem"))
	require.Equal(t, "active", m.sh("ls /run/cos | sed -n 's/_mode$//p'"))
	require.NotContains(t, m.sh("systemctl show -P Conflicts usr-local.mount etc-rancher-node.mount"), "umount.target",
		"systemd-shutdown unmounts them")
	require.Empty(t, m.bootReport().Problems)
	require.Equal(t, "done", m.sh("cat /etc/stage-initramfs"), "the configuration's stages run")
	require.Equal(t, "owner ssh-ed25519 AAAA owner",
		m.sh("id -un owner | tr '\\n' ' '; grep -h . /run/muster-keys/owner"),
		"and what cloud-init has in short")
	require.Equal(t, "yes no", m.sh("for u in owner root; do /usr/sbin/sshd -T -C user=$u,host=h,addr=192.0.2.1 | sed -n 's/^passwordauthentication //p'; done | xargs"),
		"SSH takes the password of who has one")
	require.Equal(t, "active", m.sh("systemctl is-active muster"))
	require.Equal(t, version, m.version())
}

func TestBIOS_BootsReadOnlyAndKeepsPersistentData(t *testing.T) {
	parallel(t)
	m := startFormed(t, vm.Options{EchoBytes: 2000}) // echoed output must not count as boot menu input
	requireLayout(t, m)
	require.Empty(t, m.sh("systemctl --failed --no-legend --plain"))
	// The disk is larger than the image that was written to it.
	sizes := strings.Fields(m.sh("cat /sys/block/vda/size /sys/block/vda/vda6/start /sys/block/vda/vda6/size; df --block-size=512 --output=size /usr/local | tail -1"))
	sectors := make([]int, len(sizes))
	for i := range sizes {
		var err error
		sectors[i], err = strconv.Atoi(sizes[i])
		require.NoError(t, err)
	}
	require.Equal(t, 11<<21, sectors[0])
	require.Greater(t, sectors[1]+sectors[2], sectors[0]-4096, "the last partition ends with the disk")
	require.Greater(t, sectors[3], sectors[2]*9/10, "and its file system with the partition")

	identity := m.identity()
	m.sh("echo 1 >/etc/gone; echo 1 >/var/gone; echo 1 >/usr/local/kept; echo 1 >/oem/kept; sync")
	m.reboot()
	m.waitReady()
	requireLayout(t, m)
	require.Equal(t, "/oem/kept /usr/local/kept",
		m.sh("ls /etc/gone /var/gone /oem/kept /usr/local/kept 2>/dev/null | sort | tr '\\n' ' ' | sed 's/ $//'"))
	require.Equal(t, identity, m.identity())

	drift := m.sh("muster os drift")
	require.Contains(t, drift, "/usr/local/kept")
	require.NotContains(t, drift, "/etc/gone")

	m.powerOff()
	raw := m.disk + ".raw"
	defer os.Remove(raw)
	require.NoError(t, vm.Flatten(t.Context(), m.disk, raw))
	loop, detach := attachLoop(t, raw)
	defer detach()
	for _, partition := range []string{"p3", "p6"} {
		require.NotContains(t, runCommand(t, "dumpe2fs", "-h", loop+partition), "needs_recovery",
			"what can be written is unmounted at the end")
	}
}

func TestUEFI_BootsHardwareKernel(t *testing.T) {
	parallel(t)
	m := startMachine(t, vm.Options{Disk: hardwareDisk(t), Firmware: vm.UEFI})
	m.waitReady()
	requireLayout(t, m)
	require.Contains(t, m.sh("ls /sys/firmware"), "efi")
	require.NotContains(t, m.sh("uname -r"), "cloud")
	m.waitGood()
}

// identity returns the values that must survive reboots and upgrades.
func (m *machine) identity() string {
	m.t.Helper()
	s := m.status()
	require.NotEmpty(m.t, s.ID)
	require.NotEmpty(m.t, s.Address)
	return strings.Join(
		[]string{s.ID, s.Site, s.Address, m.sh("cat /etc/machine-id"), m.sh("sha256sum /etc/ssh/ssh_host_*_key")}, "\n")
}

func TestDataPlane_KernelDeviceSurvivesAgentRestart(t *testing.T) {
	parallel(t)
	m := startFormed(t, vm.Options{})
	s := m.status()
	device := m.sh("ip -o -4 address show | awk -v a=" + s.Address + " 'index($4, a \"/\") == 1 {print $2}'")
	require.NotEmpty(t, device)
	require.Contains(t, m.sh("ip -d link show "+device), "wireguard", "the kernel's device")
	index := m.sh("cat /sys/class/net/" + device + "/ifindex")
	m.sh("systemctl kill --signal=KILL muster; sleep 1; systemctl restart muster")
	m.waitReady()
	require.Equal(t, index, m.sh("cat /sys/class/net/"+device+"/ifindex"), "the device was never taken away")
}
