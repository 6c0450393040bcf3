package stagespec

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"

	"github.com/muster-edge/muster/internal/persistent"
)

// writableDirs lists a machine's writable directories. Everything else belongs to the read-only image.
type writableDirs []string

// defaultWritableDirs are writable on every machine. Package upgrade/boot mounts them.
var defaultWritableDirs = writableDirs{
	"/dev", "/etc", "/home", "/oem", "/proc", "/root", "/run", "/srv", "/sys", "/tmp", "/usr/libexec/kubernetes",
	"/usr/local", "/var", "/opt/cni", "/opt/containerd", "/opt/local-path-provisioner",
}

// absPathPattern finds absolute paths in commands, in files and in lists of mounts.
var absPathPattern = regexp.MustCompile(`/[^\s:,"']*`)

// findWritableDirs returns the default writable directories and any that the stages may mount.
func findWritableDirs(stages map[string][]schema.Stage) writableDirs {
	return append(slices.Clone(defaultWritableDirs), mountPoints(stages)...)
}

// Persists reports whether Muster's OS may keep an absolute path across reboots. Every mount of the stages counts.
func (s Stages) Persists(name string) bool {
	stages, _ := s.Steps() // Check reports invalid stages
	return isWithinAny(name, persistentDirs(stages))
}

// persistentDirs returns the default persistent directories and any that the stages may mount.
func persistentDirs(stages map[string][]schema.Stage) []string {
	return slices.Concat([]string{"/oem", "/usr/local"}, persistent.Paths, persistent.Required, mountPoints(stages))
}

func isWithinAny(name string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return isWithin(path.Clean(name), dir) })
}

// mountPoints returns the paths on which the stages may mount something.
func mountPoints(stages map[string][]schema.Stage) []string {
	var mounts []string
	for _, steps := range stages {
		for _, step := range steps {
			for _, value := range step.Environment { // muster-init's variables, such as VOLUMES
				mounts = append(mounts, value)
			}
			for _, command := range step.Commands {
				if strings.Contains(command, "mount") {
					mounts = append(mounts, command)
				}
			}
			for _, file := range step.Files {
				if path.Ext(file.Path) == ".mount" || file.Path == "/etc/fstab" {
					mounts = append(mounts, file.Content)
				}
			}
		}
	}
	return absPathPattern.FindAllString(strings.Join(mounts, "\n"), -1)
}

// allCommands returns the commands of all steps and the units that they start, joined by newlines.
func allCommands(stages map[string][]schema.Stage) string {
	var all []string
	for _, steps := range stages {
		for _, step := range steps {
			all = append(all, step.Commands...)
			all = append(all, step.Systemctl.Start...)
		}
	}
	return strings.Join(all, "\n")
}

// allFiles returns the paths of the files that steps write.
func allFiles(stages map[string][]schema.Stage) (names []string) {
	for _, steps := range stages {
		for _, step := range steps {
			for _, file := range step.Files {
				names = append(names, path.Clean(file.Path))
			}
		}
	}
	return names
}

// isReadOnly reports whether name is in the read-only image.
func (p writableDirs) isReadOnly(name string) bool {
	name = path.Clean("/" + name)
	return !slices.ContainsFunc(p, func(dir string) bool { return Overlap(name, dir) })
}

// Overlap reports whether two clean paths are the same, or one is under the other.
func Overlap(a, b string) bool { return isWithin(a, b) || isWithin(b, a) }

// isWithin reports whether name is dir or is under it.
func isWithin(name, dir string) bool {
	return strings.HasPrefix(name+"/", strings.TrimSuffix(dir, "/")+"/")
}
