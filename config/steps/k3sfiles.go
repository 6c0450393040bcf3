package steps

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/logger"
	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/internal/durable"
)

// Only K3s reads the files in its directories, so the agent can replace them without a reboot.

// ManifestsDir holds the manifests that a K3s server applies. K3s rereads them every 15 seconds. It deletes resources
// that were removed from a file, but not the resources of a deleted file. Source: pkg/deploy/controller.go.
const ManifestsDir = "/var/lib/rancher/k3s/server/manifests"

var (
	k3sDirs = []string{"/etc/rancher/k3s", "/var/lib/rancher/k3s/server", "/var/lib/rancher/k3s/agent"}
	// watchedK3sDirs are reread by a running K3s: manifests, the charts that it serves, and static pods.
	watchedK3sDirs = []string{
		ManifestsDir, "/var/lib/rancher/k3s/server/static", "/var/lib/rancher/k3s/agent/pod-manifests",
	}
)

// isBelowAny reports whether name is under one of dirs, and is not that directory itself.
func isBelowAny(name string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(name, dir+"/") })
}

// k3sFile is a K3s file that can be written without running the step that declares it.
type k3sFile struct {
	declaration
	spec schema.File
}

// k3sFiles returns, by path, the K3s files whose final content is determined by their last declaration. That excludes a
// file that depends on a condition, that is not written on every boot, or that a command may edit afterwards.
func k3sFiles(steps []placedStep) map[string]k3sFile {
	files, excluded, commands := map[string]k3sFile{}, map[string]bool{}, ""
	for _, step := range steps {
		commands += strings.Join(step.Commands, "\n") + "\n"
		for _, d := range step.declarations() {
			excluded[d.Name] = excluded[d.Name] || !step.runsOnEveryBoot() || d.content == ""
		}
		for _, f := range step.Files {
			if d := step.file(f); isBelowAny(d.Name, k3sDirs) {
				files[d.Name] = k3sFile{d, f}
			}
		}
	}
	maps.DeleteFunc(files, func(name string, _ k3sFile) bool {
		mayBeEdited := strings.Contains(commands, path.Base(name)) || strings.Contains(commands, path.Dir(name)+"/*")
		return excluded[name] || mayBeEdited
	})
	return files
}

// K3sStartupDigest identifies the files of [Runner.Sync] that K3s reads only when it starts. It is empty if
// there are none.
func (s Stages) K3sStartupDigest() string { return s.k3sDigest(false) }

// K3sWatchedDigest is like [Stages.K3sStartupDigest], for the files that a running K3s applies.
func (s Stages) K3sWatchedDigest() string { return s.k3sDigest(true) }

func (s Stages) k3sDigest(isWatched bool) string {
	contents := map[string]string{}
	for name, f := range k3sFiles(s.automaticSteps()) {
		if isBelowAny(name, watchedK3sDirs) == isWatched {
			contents[name] = f.content
		}
	}
	if len(contents) == 0 {
		return ""
	}
	return digest(contents)
}

// Manifests returns the sorted paths of the files that steps write to [ManifestsDir].
func (s Stages) Manifests() (names []string) {
	for _, step := range s.automaticSteps() {
		for _, d := range slices.Concat(step.files(), step.downloads()) {
			if isBelowAny(d.Name, []string{ManifestsDir}) {
				names = append(names, d.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// syncK3sFiles writes the K3s files that have changed in the configuration, and deletes those that were removed from
// it.
func (r Runner) syncK3sFiles(ctx context.Context, j *journal) error {
	files := k3sFiles(j.steps)
	errs := []error{j.release(ctx, func(rec *record) bool {
		_, rewritten := files[rec.Name]
		needsBoot := len(j.declared[rec.resource]) > 0 && !rewritten // only a stage can create it again
		holdsK3sDir := slices.ContainsFunc(k3sDirs, func(dir string) bool { return isWithin(dir, rec.Name) })
		return (holdsK3sDir || isBelowAny(rec.Name, k3sDirs)) && !needsBoot
	})}
	records, err := j.load()
	if err != nil {
		return err
	}
	for _, f := range j.unwrittenK3sFiles(records) {
		if err := r.replaceK3sFile(j, f); err != nil {
			errs = append(errs, fmt.Errorf("write %s: %w", f.Name, err))
		}
	}
	return errors.Join(errs...)
}

// unwrittenK3sFiles returns the files of K3s that were last written with other content, or never, sorted by path.
func (j *journal) unwrittenK3sFiles(records records) (all []k3sFile) {
	files := k3sFiles(j.steps)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		f := files[name]
		if rec := records.find(f.resource); rec == nil || rec.Content != f.content {
			all = append(all, f)
		}
	}
	return slices.DeleteFunc(all, func(f k3sFile) bool { return !j.isPersistent(j.resolve(f.Name)) })
}

// replaceK3sFile replaces a file atomically. yip truncates it first, and K3s deletes the resources of an empty manifest.
func (r Runner) replaceK3sFile(j *journal, f k3sFile) error {
	unwritten := f.declaration
	unwritten.content = ""
	if err := j.claim([]declaration{unwritten}); err != nil {
		return err
	}
	if err := j.writeAtomically(f.spec); err != nil {
		return err
	}
	return j.claim([]declaration{f.declaration})
}

// writeStepFiles writes the files of a step. It replaces those that K3s watches atomically, because the stages write
// them again on every boot, when the disk may be full or K3s may be running.
func (r Runner) writeStepFiles(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	var errs []error
	var others []schema.File
	for _, f := range step.Files {
		name := path.Join("/", f.Path)
		_, missing := files.Stat(name)
		if r.journal == nil || missing != nil || !isBelowAny(name, watchedK3sDirs) {
			others = append(others, f)
		} else if err := r.journal.writeAtomically(f); err != nil {
			errs = append(errs, fmt.Errorf("write %s: %w", name, err))
		}
	}
	step.Files = others
	return errors.Join(append(errs, writeFiles(l, step, files, c))...)
}

// writeAtomically leaves the file unchanged if it fails.
func (j *journal) writeAtomically(f schema.File) error {
	target := j.resolve(path.Join("/", f.Path))
	f.Path = tempName(target)
	temp := j.path(f.Path)
	err := writeFiles(nopLogger{}, schema.Stage{Files: []schema.File{f}}, j.files, nil)
	if err == nil {
		err = durable.Sync(temp)
	}
	if err == nil {
		err = durable.Rename(temp, j.path(target))
	}
	if err != nil {
		_ = os.Remove(temp) // it may not exist
	}
	return err
}

// removeTempFiles deletes what a power cut during [journal.writeAtomically] has left behind. On a volume that is not
// mounted yet, the temporary file stays until its target is next replaced or removed.
func (j *journal) removeTempFiles() {
	all, _ := j.load()
	for _, rec := range all {
		if rec.Kind == kindFile && !j.isRedirected(rec) {
			_ = os.Remove(j.path(tempName(rec.Path))) // the next boot tries again
		}
	}
}

// tempName returns the name under which the next content of a file is written. K3s ignores it.
func tempName(name string) string {
	return path.Join(path.Dir(name), "."+path.Base(name)+".muster-new")
}
