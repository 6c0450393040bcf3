package deploy

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// RunningDisk is the disk that a running system gives up for Muster.
type RunningDisk struct {
	Device
	// DataLoss is what goes with the disk, in words.
	DataLoss []string
	// Selector names the disk to an installer that starts later, perhaps with other names for it.
	Selector DiskSelector
}

// ChooseRunning picks the disk of this machine that a live system is to install over: the one that this system runs
// from, or the one that the configuration names. Slot is the size of the slot file in bytes. The error says in sentences
// what is wrong and what to do.
func ChooseRunning(slot int64, s DiskSelector) (RunningDisk, error) {
	found, err := listDisks()
	if err != nil {
		return RunningDisk{}, err
	}
	var roots []string
	for _, d := range found {
		users, err := usersOf(strings.TrimPrefix(d.Path, "/dev/"))
		if err != nil {
			return RunningDisk{}, err
		}
		if slices.ContainsFunc(users, func(u diskUser) bool { return u.releaseCmd == "umount /" }) {
			roots = append(roots, d.Path)
		}
	}
	d, err := s.chooseRunning(found, roots, minDiskSize(slot, s.Sizes))
	if err != nil {
		return RunningDisk{Device: d.Device}, err
	}
	r := RunningDisk{Device: d.Device, DataLoss: d.Contents, Selector: d.selector(len(found) > 1)}
	users, err := usersOf(strings.TrimPrefix(d.Path, "/dev/"))
	for _, u := range users {
		if dir, mounted := strings.CutPrefix(u.releaseCmd, "umount "); mounted {
			r.DataLoss = append(r.DataLoss, dir+describeUsage(dir))
		}
	}
	return r, err
}

// chooseRunning is the rule. The system runs from the disks whose paths are roots.
func (s DiskSelector) chooseRunning(found []disk, roots []string, minSize int64) (disk, error) {
	if i := slices.IndexFunc(found, func(d disk) bool { return d.Installed && slices.Contains(roots, d.Path) }); i >= 0 {
		return found[i], fmt.Errorf("%s has Muster already: `muster upgrade` gives it another image", found[i])
	}
	named := s.Device != "" && s.Device != "auto"
	candidates := slices.DeleteFunc(slices.Clone(found), func(d disk) bool {
		if named {
			return !d.matches(s.Device)
		}
		return !slices.Contains(roots, d.Path)
	})
	switch {
	case len(candidates) == 0 && named:
		return disk{}, fmt.Errorf("no disk of this machine is called %s, which install.device names; there are %s", s.Device,
			formatDisks(found))
	case len(candidates) == 0:
		return disk{}, fmt.Errorf("nobody knows which disk this system runs from; there are %s: name the one for Muster in the "+
			"configuration, as install.device", formatDisks(found))
	case len(candidates) > 1:
		return disk{}, fmt.Errorf("this system runs from %s together: name the one for Muster in the configuration, as "+
			"install.device: %s; the others keep what is on them", formatDisks(candidates), candidates[0].stableName())
	}
	d := candidates[0]
	if errors.Is(d.unusable, ErrInUse) {
		d.unusable = nil // by the system that goes
	}
	if d.unusable == nil {
		_, d.unusable = d.bootFirmware(FirmwareBoth)
	}
	if reason := (DiskSelector{Wipe: []string{d.Path}}).rejectReason(d, minSize); reason != "" {
		return d, fmt.Errorf("%s %s", d, reason)
	}
	if len(found) > 1 && !strings.HasPrefix(d.stableName(), "/dev/disk/") {
		return d, fmt.Errorf("%s has no name in /dev/disk by which it could be told from the others after a restart: take "+
			"the others out", d)
	}
	return d, nil
}

// selector has the names that stay, which differ between systems. A disk that is alone needs no choice.
func (d disk) selector(hasOtherDisks bool) DiskSelector {
	s := DiskSelector{Device: "auto"}
	if hasOtherDisks {
		s.Device = d.stableName()
	}
	for _, name := range append([]string{d.stableName(), d.Path}, d.Aliases...) {
		stable := strings.HasPrefix(name, "/dev/disk/by-id/") || strings.HasPrefix(name, "/dev/disk/by-path/")
		needsQuoting := strings.ContainsAny(name, " \"$\\") // nothing for a command line
		usable := (stable || name == d.Path) && !needsQuoting
		if usable && !slices.Contains(s.Wipe, name) {
			s.Wipe = append(s.Wipe, name)
		}
	}
	s.Wipe = s.Wipe[:min(len(s.Wipe), maxWipeNames)]
	return s
}

// maxWipeNames of a disk fit on a kernel's command line beside all else.
const maxWipeNames = 5

// describeUsage says how much a file system holds; nothing where that cannot be known.
func describeUsage(dir string) string {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return ""
	}
	return fmt.Sprintf(", with %s of files", formatGiB(int64(fs.Blocks-fs.Bfree)*fs.Bsize))
}
