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
	require.Empty(t, warningsByKey(t, testSite+"data_disk: {path: /var/lib/longhorn}"))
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

// A published Kairos file writes a K3s drop-in once. It was gone after the second boot.
func TestAdvice_NamesWhatOneTimeStepLoses(t *testing.T) {
	const dropIn = "/etc/rancher/k3s/config.yaml.d/10-names.yaml"
	advice := func(step string) string { return warningsByKey(t, "stages.boot: [{"+step+"}]")["stages.boot[0]"] }
	for _, guard := range []string{"if: '[ ! -f /oem/.done ]'", "if: '! test -e /oem/.done'", "if_files: {none: [/oem/.done]}"} {
		for _, part := range []string{"echo x >" + dropIn, "cp /oem/a " + dropIn, "echo x | tee -a " + dropIn} {
			assert.Contains(t, advice(guard+", commands: ['"+part+"', touch /oem/.done]"), dropIn, guard)
			assert.Empty(t, advice("commands: ['"+part+"', touch /oem/.done]"), "following the advice")
		}
		assert.Contains(t, advice(guard+", files: [{path: "+dropIn+", content: 'a: b'}, {path: /oem/.done}]"), dropIn)
		assert.Contains(t, advice(guard+", sysctl: {vm.swappiness: '1'}, commands: [touch /oem/.done]"), "sysctl")
		for _, part := range []string{
			"echo x >/var/lib/rancher/k3s/server/manifests/a.yaml", "cp /etc/hosts /usr/local/hosts", "date >/dev/null",
		} {
			assert.Empty(t, advice(guard+", commands: ['"+part+"', touch /oem/.done]"), part)
		}
		assert.Empty(t, advice(guard+", commands: ['echo x >"+dropIn+"']"), "nothing creates the marker")
	}
	assert.Empty(t, advice("if: '[ ! -f /etc/a ]', commands: ['date >/etc/a']"), "it runs on every boot")
}

func TestAdvice_NamesFilesThatNothingReads(t *testing.T) {
	advice := func(name string) string {
		const files = "[{path: %s, content: x, permissions: 0644}, {path: /etc/systemd/network/10-lan.network, content: x}]"
		return warningsByKey(t, fmt.Sprintf("stages.initramfs: [{files: "+files+"}]", name))["stages.initramfs[0].files[0].path"]
	}
	assert.Contains(t, advice("/etc/systemd/network/20-dhcp.network.d/mtu.conf"), "80-muster-ethernet.network.d")
	assert.Empty(t, advice("/etc/systemd/network/80-muster-ethernet.network.d/mtu.conf"))
	assert.Empty(t, advice("/etc/systemd/network/10-lan.network.d/mtu.conf"))
	assert.Contains(t, advice("/var/lib/connman/default.config"), "systemd-networkd")
	assert.Contains(t, advice("/etc/sysconfig/k3s"), "k3s.env")
}

func TestAdvice_LeadsFromOtherFormatsToMustersKeys(t *testing.T) {
	for text, want := range map[string]string{
		"k3os: {k3s_args: [server]}":                       "k3s.enabled: true",
		"k3os: {server_url: 'https://a:6443'}":             "p2p.network_token",
		"k3os: {taints: ['a=b:NoSchedule']}":               "row of nodes",
		"tls-san: [k8s.example]":                           "--tls-san=VALUE in k3s.args",
		"kubelet-arg: [max-pods=50]":                       "k3s-agent.args",
		"cluster-init: true":                               "p2p.masters",
		"runcmd: ['curl -sfL https://get.k3s.io | sh -']":  "k3s.enabled: true",
		"k3s.enabled: true\nkubevip.eip: 10.43.3.100":      "--service-cidr",
		"k3s: {enabled: true, args: [agent, --debug]}":     "k3s-agent.args",
		"k3s: {args: [--disable=traefik]}":                 "k3s.enabled: true",
		"p2p.network_token: b3RwOg\nk3s-agent.enabled: on": "p2p.role: worker",
	} {
		assert.Contains(t, fmt.Sprint(warningsByKey(t, text)), want, text)
	}
}
