package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// warningsByKey parses a valid configuration, and returns the texts of its warnings.
func warningsByKey(t *testing.T, text string) map[string]string {
	t.Helper()
	_, warnings, err := Parse("c.yaml", []byte("#cloud-config\n"+text), nil)
	require.NoError(t, err)
	all := map[string]string{}
	for _, w := range warnings {
		all[w.Key] += w.Text
	}
	return all
}

// A published Kairos file has these steps. Moved to the initramfs stage, they erased the disk on the second boot.
func TestAdvice_NeverRepeatsFormatOfSecondDisk(t *testing.T) {
	const steps = ": [{name: prepare the data disk, commands: [mkfs.ext4 -q -F /dev/sdb, mkdir -p /data]}]"
	for stage, feature := range map[string]string{"after-install-chroot": "data_disk", "after-upgrade-chroot": "OS image"} {
		advice := warningsByKey(t, "stages:\n  "+stage+steps)["stages."+stage]
		require.Contains(t, advice, feature)
		require.NotRegexp(t, "initramfs|boot stage|runcmd", advice)
	}
	require.Contains(t, warningsByKey(t, "stages:\n  initramfs"+steps)["stages.initramfs[0].commands[0]"], "data_disk")
	require.Empty(t, warningsByKey(t, "data_disk: {path: /data}\ninstall: {bind_mounts: [/data]}"))
}

// Another published file has its K3s settings in a file that the installer writes.
func TestAdvice_MovesKeysOfWrittenConfigurationToTopLevel(t *testing.T) {
	const inner = "k3s: {enabled: true, args: [--cluster-init, --disable traefik]}"
	const published = `
stages:
  after-install-chroot:
  - downloads: [{url: "http://nas.example/secrets.yaml", path: /oem/40_secrets.yaml}]
  - files: [{path: /oem/70_cluster.yaml, content: "#cloud-config\n` + inner + `"}]
`
	require.Len(t, warningsByKey(t, published), 3, "nothing asks for a change inside the ignored stage")
	for _, stage := range []string{"after-install-chroot", "initramfs"} {
		warnings := warningsByKey(t, strings.Replace(published, "after-install-chroot", stage, 1))
		require.Contains(t, warnings["stages."+stage+"[0].downloads[0].path"], "config_url")
		require.Contains(t, warnings["stages."+stage+"[1].files[0].path"], "top level")
	}

	_, _, err := Parse("c.yaml", []byte("#cloud-config\n"+inner), nil)
	require.ErrorContains(t, err, "--cluster-init is reserved", "before any machine has the file")
	c, _, err := Parse("c.yaml", []byte("#cloud-config\n"+strings.Replace(inner, "--cluster-init, ", "", 1)), nil)
	require.NoError(t, err)
	require.True(t, c.K3s.Enabled)
}

func TestParse_WarnsAboutFormattingWithoutCondition(t *testing.T) {
	warns := func(text string) bool { return strings.Contains(fmt.Sprint(warningsByKey(t, text)), "data_disk") }
	for _, script := range []string{
		"mkfs -t xfs /dev/sdb", "sudo /sbin/mkfs.ext4 $DISK || true", "mkdir -p /x && mke2fs /dev/sdb",
		"# if it is new\numount /x || true\nmkfs.xfs -f /dev/sdb", "wipefs -a /dev/sdb", "sgdisk --zap-all /dev/sdb",
		"echo , | sfdisk --force /dev/sdb", "parted -s /dev/sdb mklabel gpt", "dd if=/dev/zero of=/dev/sdb",
		"cryptsetup -q luksFormat /dev/sdb", "pvcreate -ff /dev/sdb",
	} {
		assert.True(t, warns(fmt.Sprintf("runcmd: [%q]", script)), script)
		assert.True(t, warns(fmt.Sprintf("stages.fs: [{node: a, commands: [%q]}]", script)), script)
		assert.False(t, warns(fmt.Sprintf("stages.fs: [{if: '! blkid /dev/sdb', commands: [%q]}]", script)), script)
	}
	for _, script := range []string{
		"blkid /dev/sdb || mkfs.ext4 /dev/sdb", "if ! blkid /dev/sdb; then\nmkfs.ext4 /dev/sdb\nfi",
		"[ ! -e /oem/done ] && mkfs.ext4 /dev/sdb", "blkid /dev/sdb && exit\nmkfs.ext4 /dev/sdb", "# mkfs /dev/sdb",
		"fdisk -l /dev/sdb", "parted /dev/sdb print", "wipefs /dev/sdb", "dd if=/dev/sdb of=/dev/null",
	} {
		assert.False(t, warns(fmt.Sprintf("runcmd: [%q]", script)), script)
	}
	assert.True(t, warns("runcmd: [[mkfs.ext4, /dev/sdb]]"))
	assert.True(t, warns("stages.boot: [{layout: {device: {path: /dev/sdb}, add_partitions: [{fsLabel: A}]}}]"))
}
