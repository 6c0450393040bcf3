package deploy

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/datadisk"
)

// ErrInstalled means that a disk of this machine already holds a complete installation. Choose returns that disk along
// with the error.
var ErrInstalled = errors.New(
	"already has Muster installed; remove the installation media and boot from this disk")

// OccupiedError means that no disk is usable, and that the machine may have another OS to boot: either one of its disks
// holds data, or it is diskless and boots from the network.
type OccupiedError struct{ Err error }

func (e OccupiedError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying disk selection error.
func (e OccupiedError) Unwrap() error { return e.Err }

// DiskSelector holds the configuration settings that select the installation disk.
type DiskSelector struct {
	Device string   // a disk name, with * as a wildcard; empty or "auto": see [smallestEmpty]
	Wipe   []string // disks whose data may be erased
	Sizes  Sizes
	// Confirmed is the ID of a disk that a user has agreed to erase, whatever it holds. It overrides Device and Wipe.
	Confirmed string
}

// Choose selects the disk for an unattended installation of a slot file (the OS image as a file system image), using
// the rule in docs/guides/install.md. The error explains the problem and the fix to the user.
func Choose(slot string, s DiskSelector) (Device, error) {
	found, minSize, err := survey(slot, s.Sizes)
	if err != nil {
		return Device{}, err
	}
	return s.choose(found, minSize)
}

// Candidate is a disk that a user may be offered.
type Candidate struct {
	Device
	Problem string // why it cannot be used even if it is erased, as a predicate: "is too small; …"
}

// Candidates returns this machine's disks, assessed for the installation of a slot file.
func Candidates(slot string, sizes Sizes) (all []Candidate, err error) {
	found, minSize, err := survey(slot, sizes)
	for _, d := range found {
		all = append(all, Candidate{d.Device, d.problemAmong(found, minSize)})
	}
	return all, err
}

// survey returns this machine's disks, and the size in bytes that a disk needs for the slot file.
func survey(slot string, sizes Sizes) (found []disk, minSize int64, err error) {
	info, err := os.Stat(slot)
	if err != nil {
		return nil, 0, fmt.Errorf("find the image to install: %w", err)
	}
	carried, err := bundleNextTo(slot)
	if err != nil {
		return nil, 0, err
	}
	sizes.bundle = carried.size
	found, err = listDisks()
	return found, minDiskSize(info.Size(), sizes), err
}

func (s DiskSelector) choose(found []disk, minSize int64) (Device, error) {
	d, err := s.pick(found, minSize)
	if err == nil || errors.Is(err, ErrInstalled) {
		return d, err
	}
	fixed := fixedDisks(found)
	occupied := slices.ContainsFunc(fixed, func(d disk) bool { return len(d.Contents) > 0 || d.unusable != nil })
	if occupied || len(fixed) == 0 {
		err = OccupiedError{err}
	}
	return d, err
}

// fixedDisks returns the disks that are not removable.
func fixedDisks(all []disk) []disk {
	return slices.DeleteFunc(slices.Clone(all), func(d disk) bool { return d.Removable })
}

// pick applies the disk selection rule. minSize is in bytes.
func (s DiskSelector) pick(found []disk, minSize int64) (Device, error) {
	if s.Confirmed != "" {
		return pickConfirmed(found, s.Confirmed, minSize)
	}
	fixed := fixedDisks(found)
	// A lone data disk has outlived the system disk, and has taken over its kernel name.
	hasSeveral := len(fixed) > 1 || slices.ContainsFunc(fixed, func(d disk) bool { return d.matches(datadisk.Link) })
	isAmbiguous := func(name string) bool { return hasSeveral && !isStableName(name) }
	s.Wipe = slices.DeleteFunc(slices.Clone(s.Wipe), isAmbiguous)
	isAuto := s.Device == "" || s.Device == "auto"
	selected := found
	if !isAuto && !isAmbiguous(s.Device) {
		selected = slices.DeleteFunc(slices.Clone(found), func(d disk) bool { return !d.matches(s.Device) })
	}
	var candidates []disk
	var rejections []error
	for _, d := range selected {
		// Stop at an existing installation. Otherwise each boot of the installer would install on one more disk.
		if d.Installed && !d.Removable {
			return d.Device, fmt.Errorf("%s %w", d, ErrInstalled)
		}
		if reason := s.rejectReason(d, minSize); reason != "" {
			rejections = append(rejections, fmt.Errorf("%s %s", d, reason))
		} else {
			candidates = append(candidates, d)
		}
	}
	if best, ok := smallestEmpty(candidates); ok && isAuto {
		return best.Device, nil
	}
	switch {
	case len(found) == 0:
		return Device{}, errors.New("no disk found; add a disk, or change the storage mode in the firmware settings " +
			"from RAID (RST, VMD) to AHCI")
	case !isAuto && isAmbiguous(s.Device):
		return Device{}, fmt.Errorf("install.device is %s, but that name can mean another disk after each boot; set it "+
			"to auto for the smallest empty disk, or to one of %s", s.Device, formatDisks(fixed))
	case len(selected) == 0:
		return Device{}, fmt.Errorf("install.device is %s, which matches no disk on this machine; available disks: %s",
			s.Device, formatDisks(found))
	case len(candidates) == 0:
		return Device{}, errors.Join(rejections...)
	case len(candidates) > 1:
		return Device{}, fmt.Errorf("found %d eligible disks; set install.device to one of %s",
			len(candidates), formatDisks(candidates))
	}
	return candidates[0].Device, nil
}

// isStableName reports whether a name means the same disk after each boot. The kernel names and numbers disks in the order
// in which they respond.
func isStableName(name string) bool {
	return strings.HasPrefix(name, "/dev/disk/") && !strings.HasPrefix(name, "/dev/disk/by-diskseq/")
}

// requiredDiskSize is the 32 GB of docs/requirements.md, in bytes. Flash memory that is sold as such has a little less.
const requiredDiskSize = 30e9

// smallestEmpty returns the smallest empty disk that meets docs/requirements.md, which leaves the larger ones for data.
// Any node may become a master, so it is an SSD if one qualifies. Of equal disks, each boot selects the same one, so that
// an interrupted installation is overwritten.
func smallestEmpty(all []disk) (_ disk, ok bool) {
	suitable := slices.DeleteFunc(slices.Clone(all), func(d disk) bool { return len(d.Contents) > 0 || d.Size < requiredDiskSize })
	if ssds := slices.DeleteFunc(slices.Clone(suitable), func(d disk) bool { return d.isSlow }); len(ssds) > 0 {
		suitable = ssds
	}
	if len(suitable) == 0 {
		return disk{}, false
	}
	return slices.MinFunc(suitable, func(a, b disk) int {
		return cmp.Or(cmp.Compare(a.Size, b.Size), cmp.Compare(a.stableName(), b.stableName()))
	}), true
}

// pickConfirmed returns the disk with this ID, and never another one.
func pickConfirmed(found []disk, id string, minSize int64) (Device, error) {
	i := slices.IndexFunc(found, func(d disk) bool { return d.ID == id })
	if i < 0 {
		return Device{}, fmt.Errorf("no disk has the ID %q; it changes when the disk is detached or the machine reboots", id)
	}
	if problem := found[i].problemAmong(found, minSize); problem != "" {
		return Device{}, fmt.Errorf("%s %s", found[i], problem)
	}
	return found[i].Device, nil
}

// rejectReason returns why a disk cannot be used and how to fix that, or "" if it is usable.
func (s DiskSelector) rejectReason(d disk, minSize int64) string {
	problem := d.problem(minSize)
	if problem == "" && len(d.Contents) > 0 && !slices.ContainsFunc(s.Wipe, d.matches) {
		return fmt.Sprintf("contains %s; to allow erasing it, set install.wipe: %s",
			summarize(d.Contents), d.stableName())
	}
	return problem
}

// problemAmong is like problem, but also rejects a second installation on one machine: both would have the same labels,
// and the old node could boot again.
func (d disk) problemAmong(all []disk, minSize int64) string {
	problem := d.problem(minSize)
	i := slices.IndexFunc(all, func(other disk) bool { return other.Installed && !other.Removable })
	if problem == "" && i >= 0 && !d.Installed {
		return fmt.Sprintf("cannot be used while %s has Muster installed; select that disk, or remove it", all[i].Path)
	}
	return problem
}

// problem is like rejectReason, for a disk that may be erased.
func (d disk) problem(minSize int64) string {
	switch {
	case d.Removable:
		return "is a removable or USB drive, which the installer never uses; add an internal disk"
	case d.unusable != nil:
		return fmt.Sprintf("cannot be used: %v; alternatively, add another disk", d.unusable)
	case d.Size < minSize:
		return fmt.Sprintf("is too small; use a disk of at least %d GiB", (minSize+1<<30-1)>>30)
	}
	return ""
}

func (d disk) matches(pattern string) bool { return upgrade.DiskMatches(pattern, d.Path, d.Aliases) }

func (d disk) stableName() string { return upgrade.StableDiskName(d.Path, d.Aliases) }

func (d disk) String() string {
	if d.Model == "" {
		return fmt.Sprintf("%s (%s)", d.Path, formatGiB(d.Size))
	}
	return fmt.Sprintf("%s (%s, %s)", d.Path, d.Model, formatGiB(d.Size))
}

// formatDisks lists disks by the names that the configuration accepts.
func formatDisks(all []disk) string {
	var names []string
	for _, d := range all {
		d.Path = d.stableName()
		names = append(names, d.String())
	}
	return strings.Join(names, ", ")
}

// summarize returns the first item and a count of the rest.
func summarize(all []string) string {
	if len(all) > 1 {
		return fmt.Sprintf("%s and %d more", all[0], len(all)-1)
	}
	return all[0]
}

func formatGiB(bytes int64) string { return fmt.Sprintf("%.1f GiB", float64(bytes)/(1<<30)) }
