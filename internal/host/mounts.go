package host

import (
	"os"
	"slices"
	"strings"
)

// Mount is an entry of the mount table, proc_pid_mountinfo(5).
type Mount struct {
	Device       string // major:minor
	Point        string
	Type         string
	Source       string
	SuperOptions []string // of the file system, in the kernel's order
	ReadOnly     bool     // the mount or its file system
}

// Mounts returns the mount table of this process, in mount order.
//
// It does not use procfs.GetMounts, which rejects the whole table if one mount has the source "-" or a line longer
// than 64 KiB, as an overlay with many layers can have. Workloads create such mounts, and must not block a wipe.
func Mounts() ([]Mount, error) {
	table, err := os.ReadFile("/proc/self/mountinfo")
	return parseMounts(string(table)), err
}

// unescape decodes the octal escapes in mount points and sources.
var unescape = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\043`, "#", `\134`, `\`).Replace

// parseMounts skips malformed lines.
func parseMounts(table string) []Mount {
	var mounts []Mount
	for line := range strings.SplitSeq(table, "\n") {
		before, after, _ := strings.Cut(line, " - ")
		mount, super := strings.Split(before, " "), strings.SplitN(after, " ", 3)
		if len(mount) < 6 || len(super) < 3 {
			continue
		}
		options, superOptions := strings.Split(mount[5], ","), strings.Split(super[2], ",")
		mounts = append(mounts, Mount{
			Device:       mount[2],
			Point:        unescape(mount[4]),
			Type:         super[0],
			Source:       unescape(super[1]),
			SuperOptions: superOptions,
			ReadOnly:     slices.Contains(options, "ro") || slices.Contains(superOptions, "ro"),
		})
	}
	return mounts
}
