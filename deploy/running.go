package deploy

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// RunningDisk is the disk of a running system that Muster will overwrite.
type RunningDisk struct {
	Device
	// DataLoss describes the data that will be erased.
	DataLoss []string
	// Selector identifies the disk to the installer, which boots later and may see different device names.
	Selector DiskSelector
}

// ChooseRunning selects the disk that a live system will overwrite: the one named in the configuration, or else the one
// that this system runs from. slot is the slot file size in bytes. The error explains the problem and the fix to the
// user.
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

// chooseRunning applies the selection rule. roots are the paths of the disks that the system runs from.
func (s DiskSelector) chooseRunning(found []disk, roots []string, minSize int64) (disk, error) {
	if i := slices.IndexFunc(found, func(d disk) bool { return d.Installed && slices.Contains(roots, d.Path) }); i >= 0 {
		return found[i], fmt.Errorf("this machine has Muster already installed on %s; use `muster os upgrade` to "+
			"change its image", found[i])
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
		return disk{}, fmt.Errorf("install.device is %s, which matches no disk on this machine; "+
			"available disks: %s", s.Device,
			formatDisks(found))
	case len(candidates) == 0:
		return disk{}, fmt.Errorf("cannot determine which disk this system runs from; set install.device in the "+
			"configuration to one of %s", formatDisks(found))
	case len(candidates) > 1:
		return disk{}, fmt.Errorf("this system spans several disks: %s; select one in the configuration, for example "+
			"install.device: %s; the others are left unchanged", formatDisks(candidates), candidates[0].stableName())
	}
	d := candidates[0]
	if errors.Is(d.unusable, ErrInUse) {
		d.unusable = nil // in use by the system being replaced
	}
	if d.unusable == nil {
		_, d.unusable = d.bootFirmware(FirmwareBoth)
	}
	if problem := d.problem(minSize); problem != "" {
		return d, fmt.Errorf("%s %s", d, problem)
	}
	if len(found) > 1 && !strings.HasPrefix(d.stableName(), "/dev/disk/") {
		return d, fmt.Errorf("%s has no stable name in /dev/disk, so it cannot be identified after a reboot; remove "+
			"the other disks", d)
	}
	return d, nil
}

// selector returns a selector with the disk's stable names. It lists several, because they differ between systems. A
// machine's only disk is selected automatically.
func (d disk) selector(hasOtherDisks bool) DiskSelector {
	s := DiskSelector{Device: "auto"}
	if hasOtherDisks {
		s.Device = d.stableName()
	}
	for _, name := range append([]string{d.stableName(), d.Path}, d.Aliases...) {
		stable := strings.HasPrefix(name, "/dev/disk/by-id/") || strings.HasPrefix(name, "/dev/disk/by-path/")
		needsQuoting := strings.ContainsAny(name, " \"$\\") // unsuitable for a kernel command line
		usable := (stable || name == d.Path) && !needsQuoting
		if usable && !slices.Contains(s.Wipe, name) {
			s.Wipe = append(s.Wipe, name)
		}
	}
	s.Wipe = s.Wipe[:min(len(s.Wipe), maxWipeNames)]
	return s
}

// maxWipeNames limits the names of a disk, so that they fit on the kernel command line.
const maxWipeNames = 5

// describeUsage describes the space used in a file system, or returns "" if it is unknown.
func describeUsage(dir string) string {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return ""
	}
	return fmt.Sprintf(", %s used", formatGiB(int64(fs.Blocks-fs.Bfree)*fs.Bsize))
}
