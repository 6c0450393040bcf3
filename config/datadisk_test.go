package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDataDisk_RejectsUnsafeSettings(t *testing.T) {
	for text, want := range map[string]string{
		"{path: /var/lib/longhorn}": "",
		"{path: /var/lib/rancher/k3s/storage, device: /dev/disk/by-id/nvme-*}": "",
		"{path: /var/data}\ninstall.bind_mounts: [/var/data]":                  "use install.bind_mounts or VOLUMES",
		"{path: /var/lib/longhorn/..}":                                         "must be /var/lib/rancher/k3s/storage",
		"{path: /var/lib/rancher}":                                             "must be /var/lib/rancher/k3s/storage",
		"{device: auto}":                                                       "requires data_disk.path",
		"{path: /var/lib/longhorn, device: /dev/sdb}":                          "can change",
		"{path: /var/lib/longhorn}\n" + encryptionOn + adminAnn:                "",
	} {
		_, _, err := ParseSite("site.yaml", []byte("#cloud-config\ndata_disk: "+text))
		if want == "" {
			require.NoError(t, err, text)
		} else {
			require.ErrorContains(t, err, want, text)
		}
	}
}

func TestDataDisk_NeedsRebootAndOSImage(t *testing.T) {
	before, _, err := ParseSite("site.yaml", []byte("#cloud-config\np2p.dns: true"))
	require.NoError(t, err)
	after, _, err := ParseSite("site.yaml", []byte("#cloud-config\np2p.dns: true\ndata_disk.path: /var/lib/longhorn"))
	require.NoError(t, err)
	require.Equal(t, RestartMachine, Diff(before, after, true, false)[0].Restart)
	require.True(t, Diff(before, after, true, true)[0].NeedsOSImage)
	require.Equal(t, []string{"data_disk.path"}, after.OSImageKeys())
}

// A published Kairos file formats its second disk in an install stage. Moved to a boot stage, that step erased the disk at
// every boot. TestDataDisk_SurvivesRebootAndUpgrade in e2e/os boots the result of the advice.
func TestDataDisk_IsAdvisedForKairosFileWithSecondDisk(t *testing.T) {
	const site = `#cloud-config
install: {auto: true, poweroff: true, device: /dev/sda, bind_mounts: [/var/data]}
kubevip: {eip: 192.168.1.100}
p2p: {network_token: x, auto: {enable: true, ha: {enable: true, master_nodes: 2}}}
`
	const format = "[{name: prepare the data disk, commands: [mkfs.ext4 -q -F /dev/sdb, mkdir -p /var/data]}]"
	for _, text := range []string{
		"stages: {after-install-chroot: " + format + ", initramfs: [{commands: [mount /dev/sdb /var/data]}]}",
		"stages: {initramfs: " + format + "}",
		"fs_setup: [{device: /dev/sdb, filesystem: ext4}]",
	} {
		_, warnings, err := Parse("kairos.yaml", []byte(site+text), nil)
		require.Contains(t, fmt.Sprint(warnings, err), "data_disk", text)
	}
	_, _, err := Parse("kairos.yaml", []byte(site+"data_disk: {path: /var/data}"), nil)
	require.ErrorContains(t, err, "/var/lib/rancher/k3s/storage")
	const advised = site + "data_disk: {path: /var/lib/rancher/k3s/storage}"
	_, warnings, err := Parse("kairos.yaml", []byte(advised), nil)
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(warnings), "install.device", "/dev/sda can be either disk")
	c, warnings, err := Parse("kairos.yaml", []byte(strings.Replace(advised, "/dev/sda", "auto", 1)), nil)
	require.NoError(t, err)
	require.Empty(t, warnings)
	require.Equal(t, DataDisk{Path: "/var/lib/rancher/k3s/storage", Device: "auto"}, c.DataDisk)
}
