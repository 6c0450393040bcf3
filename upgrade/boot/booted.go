package boot

import "slices"

// BootedLayout returns the layout that this machine has booted with, extended by the contents of further layout files.
// A machine that muster-init has not booted has the default layout.
func BootedLayout(further ...[]byte) Layout {
	files, _ := new(machine).readLayout() // an unreadable file was a problem of the boot, which has reported it
	return NewLayout(append(files, further...))
}

// DiskPaths returns the directories whose content comes from the machine's disks instead of the image.
func (l *Layout) DiskPaths() []string {
	paths := append(slices.Clone(l.Persistent), "/oem")
	for _, v := range l.Volumes {
		paths = append(paths, v.Path)
	}
	return paths
}
