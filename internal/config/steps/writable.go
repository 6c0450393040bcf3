package steps

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
)

// writableDirs are folders that a machine can write to. All else is its image's, and read-only.
type writableDirs []string

// defaultWritableDirs are those of every machine. Package upgrade/boot mounts them.
var defaultWritableDirs = writableDirs{
	"/dev", "/etc", "/home", "/oem", "/opt", "/proc", "/root", "/run", "/srv", "/sys", "/tmp", "/usr/libexec/kubernetes",
	"/usr/local", "/var",
}

// absPathPattern finds absolute paths in commands, in files and in lists of mounts.
var absPathPattern = regexp.MustCompile(`/[^\s:,"']*`)

// findWritableDirs are those of a machine with these stages, which may mount more.
func findWritableDirs(stages map[string][]schema.Stage) writableDirs {
	var mounts []string
	for _, steps := range stages {
		for _, step := range steps {
			for _, value := range step.Environment { // muster-init's, as VOLUMES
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
	return append(slices.Clone(defaultWritableDirs), absPathPattern.FindAllString(strings.Join(mounts, "\n"), -1)...)
}

// allCommands are those of all steps, a line each.
func allCommands(stages map[string][]schema.Stage) string {
	var all []string
	for _, steps := range stages {
		for _, step := range steps {
			all = append(all, step.Commands...)
		}
	}
	return strings.Join(all, "\n")
}

// isReadOnly tells whether nothing can be made under this name.
func (p writableDirs) isReadOnly(name string) bool {
	name = path.Clean("/" + name)
	return !slices.ContainsFunc(p, func(dir string) bool { return isWithin(name, dir) || isWithin(dir, name) })
}

// isWithin tells whether a path is a folder's own, or below it.
func isWithin(name, dir string) bool {
	return strings.HasPrefix(name+"/", strings.TrimSuffix(dir, "/")+"/")
}
