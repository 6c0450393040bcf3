package config

import (
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s/upstream"
)

// DataDisk declares a second disk for the volumes of pods (docs/guides/data-disk.md).
type DataDisk struct {
	Path   string // the mount point; empty: no data disk
	Device string // "auto", or a path in /dev/disk with optional * wildcards
}

// longhornDir is Longhorn's default data path.
const longhornDir = "/var/lib/longhorn"

// checkDataPath accepts only the paths of pods' volumes. The agent mounts the disk, and holds only K3s back until then. A
// service of the host would start without the disk, and write to files that the agent moves.
func checkDataPath(text string) string {
	if text == upstream.StorageDir || text == longhornDir {
		return ""
	}
	return "must be " + upstream.StorageDir + " for local volumes, or " + longhornDir + "; for a service of the host, " +
		"use install.bind_mounts or VOLUMES (see docs/guides/data-disk.md)"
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
	switch {
	case c.DataDisk.Path == "" && r.isSet(device):
		r.Errorf(c.Origin(device), device, "requires %s", key)
	case c.DataDisk.Path == "":
	case c.Install.Device != "auto" && !strings.HasPrefix(c.Install.Device, "/dev/disk/"):
		r.Warnf(c.Origin("install.device"), "install.device", "a machine with a data disk will not install, because this "+
			"name can mean either disk; use auto for the smallest empty disk, or a path such as /dev/disk/by-id/nvme-ACME_*")
	case slices.ContainsFunc(c.Install.Wipe, func(name string) bool { return !strings.HasPrefix(name, "/dev/disk/") }):
		r.Warnf(c.Origin("install.wipe"), "install.wipe", "has no effect on a machine with a data disk, where this name can "+
			"mean either disk; use the system disk's path under /dev/disk/by-path or /dev/disk/by-id")
	}
}
