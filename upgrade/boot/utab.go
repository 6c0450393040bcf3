package boot

import (
	"fmt"
	"os"
	"strings"
)

// writeUtab writes libmount's table of what the kernel's does not hold (utab) to name: all mounts below root are the
// initramfs's. It is what libmount does for mounts of a systemd in an initramfs. Without it systemd runs a umount(8)
// for each of the bind mounts, one after another, before every reboot, and for those that a container still uses in
// vain; systemd-shutdown unmounts with system calls, when no process is left.
func writeUtab(root, name string) error {
	mounts, err := os.ReadFile("/proc/thread-self/mountinfo")
	if err != nil {
		return err
	}
	return writeFile(name, []byte(utab(string(mounts), root)))
}

// utab has a line for each line of mountinfo, proc_pid_mountinfo(5), whose mount point is below root. Both
// escape blanks alike.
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
