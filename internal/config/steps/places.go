package steps

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
)

// places are folders that a machine can write to. All else is its image's, and read-only.
type places []string

// always are those of every machine. Package upgrade/boot mounts them.
var always = places{
	"/dev", "/etc", "/home", "/oem", "/opt", "/proc", "/root", "/run", "/srv", "/sys", "/tmp", "/usr/libexec/kubernetes",
	"/usr/local", "/var",
}

// aPath finds absolute paths in commands, in files and in lists of mounts.
var aPath = regexp.MustCompile(`/[^\s:,"']*`)

// placesOf are those of a machine with these stages, which may mount more.
func placesOf(stages map[string][]schema.Stage) places {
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
	return append(slices.Clone(always), aPath.FindAllString(strings.Join(mounts, "\n"), -1)...)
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

// lack tells whether nothing can be made under this name.
func (p places) lack(name string) bool {
	name = path.Clean("/" + name)
	return !slices.ContainsFunc(p, func(folder string) bool { return within(name, folder) || within(folder, name) })
}

// within tells whether a path is a folder's own, or below it.
func within(name, folder string) bool {
	return strings.HasPrefix(name+"/", strings.TrimSuffix(folder, "/")+"/")
}
