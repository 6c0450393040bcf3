package config

import (
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/k3s/upstream"
)

// DataDisk declares a second disk for the data of workloads (docs/guides/data-disk.md).
type DataDisk struct {
	Path   string // the mount point; empty: no data disk
	Device string // "auto", or a path in /dev/disk with optional * wildcards
}

// storagePaths are the usual mount points of a data disk. They persist without install.bind_mounts.
var storagePaths = []string{upstream.StorageDir, "/var/lib/longhorn"}

// systemPaths are in use before the data disk is mounted, or hold state that a reset must erase.
var systemPaths = []string{"/etc", "/home", "/root", "/usr", "/var/lib/kubelet", "/var/lib/rancher", "/var/log"}

func checkDataPath(text string) string {
	overlaps := func(dir string) bool { return stagespec.Overlap(text, dir) }
	switch {
	case !path.IsAbs(text) || path.Clean(text) != text || text == "/":
		return "must be an absolute path without a trailing slash, such as /var/lib/longhorn"
	case !slices.Contains(storagePaths, text) && slices.ContainsFunc(systemPaths, overlaps):
		return "must not be a directory of the OS or of Kubernetes; for local volumes, use " + upstream.StorageDir
	}
	return ""
}

func checkDataDevice(text string) string {
	if _, err := path.Match(text, ""); err != nil || (text != "auto" && !strings.HasPrefix(text, "/dev/disk/by-")) {
		return "must be auto, or a path such as /dev/disk/by-id/nvme-ACME_*; names such as /dev/sdb can change with each boot"
	}
	return ""
}

func (r rules) checkDataDisk() {
	const key, device = "data_disk.path", "data_disk.device"
	c := r.config
	mounts := c.root.Get("install").Get("bind_mounts")
	isBound := mounts != nil && slices.ContainsFunc(mounts.Items, func(n *tree.Node) bool { return n.Text == c.DataDisk.Path })
	switch {
	case c.DataDisk.Path == "" && r.isSet(device):
		r.Errorf(c.Origin(device), device, "requires %s", key)
	case c.DataDisk.Path == "":
	case !isBound && !slices.Contains(storagePaths, c.DataDisk.Path):
		r.Errorf(c.Origin(key), key, "must also be in install.bind_mounts, so that a machine without the disk keeps its data")
	case c.Install.Device != "auto" && !strings.HasPrefix(c.Install.Device, "/dev/disk/"):
		r.Warnf(c.Origin("install.device"), "install.device", "a machine with a data disk will not install, because this "+
			"name can mean either disk; use auto for the smallest empty disk, or a path such as /dev/disk/by-id/nvme-ACME_*")
	case slices.ContainsFunc(c.Install.Wipe, func(name string) bool { return !strings.HasPrefix(name, "/dev/disk/") }):
		r.Warnf(c.Origin("install.wipe"), "install.wipe", "has no effect on a machine with a data disk, where this name can "+
			"mean either disk; use the system disk's path under /dev/disk/by-path or /dev/disk/by-id")
	}
}
