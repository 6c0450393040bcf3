package boot

import (
	"fmt"
	"os"
	"strings"
)

// writeUtab writes libmount's userspace mount table (utab) to name, marking all mounts below root as x-initrd.mount, as
// libmount does in a systemd-based initramfs. Otherwise systemd would run umount(8) serially for every bind mount
// before a reboot, and fail for those that containers still use. systemd-shutdown unmounts them directly once no
// process is left.
func writeUtab(root, name string) error {
	mounts, err := os.ReadFile("/proc/thread-self/mountinfo")
	if err != nil {
		return err
	}
	return writeFile(name, []byte(utab(string(mounts), root)))
}

// utab returns a line for each proc_pid_mountinfo(5) entry whose mount point is below root. Both formats escape spaces
// in the same way.
func utab(mountinfo, root string) string {
	var table strings.Builder
	for line := range strings.Lines(mountinfo) {
		mountFields, device, ok := strings.Cut(line, " - ") // after any number of optional fields
		fields, filesystem := strings.Fields(mountFields), strings.Fields(device)
		if !ok || len(fields) < 6 || len(filesystem) < 2 {
			continue
		}
		target, below := strings.CutPrefix(fields[4], root)
		if !below || !strings.HasPrefix(target, "/") {
			continue
		}
		fmt.Fprintf(&table, "SRC=%s TARGET=%s ROOT=%s OPTS=x-initrd.mount\n", filesystem[1], target, fields[3])
	}
	return table.String()
}
