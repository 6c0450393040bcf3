package steps

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"

	"github.com/mudler/yip/pkg/logger"
	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/durable"
)

// syncK3sFiles writes the K3s files that have changed in the configuration, and deletes those that were removed from
// it.
func (r Runner) syncK3sFiles(ctx context.Context, j *journal) error {
	files := stagespec.K3sFiles(j.steps)
	errs := []error{j.release(ctx, func(rec *record) bool {
		_, rewritten := files[rec.Name]
		needsBoot := len(j.declared[rec.Resource]) > 0 && !rewritten // only a stage can create it again
		holdsK3sDir := slices.ContainsFunc(stagespec.K3sDirs, func(dir string) bool { return stagespec.IsWithin(dir, rec.Name) })
		return (holdsK3sDir || stagespec.IsBelowAny(rec.Name, stagespec.K3sDirs)) && !needsBoot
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
func (j *journal) unwrittenK3sFiles(records records) (all []stagespec.K3sFile) {
	files := stagespec.K3sFiles(j.steps)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		f := files[name]
		if rec := records.find(f.Resource); rec == nil || rec.Content != f.Content {
			all = append(all, f)
		}
	}
	return slices.DeleteFunc(all, func(f stagespec.K3sFile) bool { return !j.isPersistent(j.resolve(f.Name)) })
}

// replaceK3sFile replaces a file atomically. yip truncates it first, and K3s deletes the resources of an empty manifest.
func (r Runner) replaceK3sFile(j *journal, f stagespec.K3sFile) error {
	unwritten := f.Declaration
	unwritten.Content = ""
	if err := j.claim([]stagespec.Declaration{unwritten}); err != nil {
		return err
	}
	if err := j.writeAtomically(f.Spec); err != nil {
		return err
	}
	return j.claim([]stagespec.Declaration{f.Declaration})
}

// writeStepFiles writes the files of a step. It replaces those that K3s watches atomically, because the stages write
// them again on every boot, when the disk may be full or K3s may be running.
func (r Runner) writeStepFiles(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	var errs []error
	var others []schema.File
	for _, f := range step.Files {
		name := path.Join("/", f.Path)
		_, missing := files.Stat(name)
		if r.journal == nil || missing != nil || !stagespec.IsBelowAny(name, stagespec.WatchedK3sDirs) {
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
		if rec.Kind == stagespec.KindFile && !j.isRedirected(rec) {
			_ = os.Remove(j.path(tempName(rec.Path))) // the next boot tries again
		}
	}
}

// tempName returns the name under which the next content of a file is written. K3s ignores it.
func tempName(name string) string {
	return path.Join(path.Dir(name), "."+path.Base(name)+".muster-new")
}
