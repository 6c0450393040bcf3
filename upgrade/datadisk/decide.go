package datadisk

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/upgrade"
)

// observation describes a machine whose data disk is not mounted.
type observation struct {
	uuid   string // of the known disk; empty if there is none
	device string // data_disk.device
	disks  []disk

	path                  string // the mount point
	hasFiles, isImmutable bool   // of the mount point
	isInUse               bool   // pods may have started in this boot
}

// decide returns the disk to use, or why there is none. Both are zero for a machine without a data disk. Unless the disk
// is the known one, the caller must still check that it is empty.
func decide(o observation) (*disk, condition.Condition) {
	found := slices.DeleteFunc(slices.Clone(o.disks), func(d disk) bool { return !o.selects(d) })
	var names []string
	for _, d := range found {
		names = append(names, d.String())
	}
	isKnown := o.uuid != ""
	hasLostRecord := !isKnown && o.isImmutable
	switch {
	case hasLostRecord, isKnown && len(found) == 0:
		return nil, condition.DataDiskMissing.New("path", o.path)
	case len(found) == 0:
		return nil, condition.Condition{}
	case isKnown && o.isInUse:
		return nil, condition.DataDiskFailed.New("error", "it was disconnected or unmounted; run `muster node reboot`")
	case !isKnown && (o.hasFiles || o.isInUse): // a node that works without a disk must not stop because one was added
		return nil, condition.DataDiskUnused.New("path", o.path, "disk", strings.Join(names, ", "))
	case len(found) > 1:
		return nil, condition.DataDiskAmbiguous.New("disks", strings.Join(names, ", "))
	}
	return &found[0], condition.Condition{}
}

// selects reports whether d is the known disk or, if there is none, a candidate. Its content does not matter, so that an
// empty disk is never preferred to one that has the data of the machine's previous installation.
func (o observation) selects(d disk) bool {
	if o.uuid != "" {
		return d.uuid == o.uuid || d.unfinished == o.uuid
	}
	isNamed := o.device == "auto" || upgrade.DiskMatches(o.device, d.path, d.aliases)
	isTooSmall := d.size > 0 && d.size < minSize
	return isNamed && !d.isBusy && !isTooSmall
}
