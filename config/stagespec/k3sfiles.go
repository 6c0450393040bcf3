package stagespec

import (
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"

	"github.com/muster-edge/muster/k3s/upstream"
)

// Only K3s reads the files in its directories, so the agent can replace them without a reboot.

var (
	// K3sDirs hold the files that only K3s reads.
	K3sDirs = []string{"/etc/rancher/k3s", "/var/lib/rancher/k3s/server", "/var/lib/rancher/k3s/agent"}
	// watchedK3sDirs are reread by a running K3s: manifests, the charts that it serves, and static pods.
	watchedK3sDirs = []string{
		upstream.ManifestsDir, "/var/lib/rancher/k3s/server/static", "/var/lib/rancher/k3s/agent/pod-manifests",
	}
)

// IsBelowAny reports whether name is under one of dirs, and is not that directory itself.
func IsBelowAny(name string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(name, dir+"/") })
}

// K3sFile is a K3s file that can be written without running the step that declares it.
type K3sFile struct {
	Declaration
	Spec schema.File
}

// K3sFiles returns, by path, the K3s files whose final content is determined by their last declaration. That excludes a
// file that depends on a condition, that is not written on every boot, or that a command may edit afterwards.
func K3sFiles(steps []PlacedStep) map[string]K3sFile {
	files, excluded, commands := map[string]K3sFile{}, map[string]bool{}, ""
	for _, step := range steps {
		commands += strings.Join(step.Commands, "\n") + "\n"
		for _, d := range step.Declarations() {
			excluded[d.Name] = excluded[d.Name] || !step.runsOnEveryBoot() || d.Content == ""
		}
		for _, f := range step.Files {
			if d := step.file(f); IsBelowAny(d.Name, K3sDirs) {
				files[d.Name] = K3sFile{d, f}
			}
		}
	}
	maps.DeleteFunc(files, func(name string, _ K3sFile) bool {
		mayBeEdited := strings.Contains(commands, path.Base(name)) || strings.Contains(commands, path.Dir(name)+"/*")
		return excluded[name] || mayBeEdited
	})
	return files
}

// K3sStartupDigest identifies the files of steps.Runner.Sync that K3s reads only when it starts. It is empty if
// there are none.
func (s Stages) K3sStartupDigest() string { return s.k3sDigest(false) }

// K3sWatchedDigest is like [Stages.K3sStartupDigest], for the files that a running K3s applies.
func (s Stages) K3sWatchedDigest() string { return s.k3sDigest(true) }

func (s Stages) k3sDigest(isWatched bool) string {
	contents := map[string]string{}
	for name, f := range K3sFiles(s.AutomaticSteps()) {
		if IsBelowAny(name, watchedK3sDirs) == isWatched {
			contents[name] = f.Content
		}
	}
	if len(contents) == 0 {
		return ""
	}
	return Digest(contents)
}

// Manifests returns the sorted paths of the files that steps write to [upstream.ManifestsDir].
func (s Stages) Manifests() (names []string) {
	for _, step := range s.AutomaticSteps() {
		for _, d := range step.Declarations() {
			if !d.IsDir && IsBelowAny(d.Name, []string{upstream.ManifestsDir}) {
				names = append(names, d.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
