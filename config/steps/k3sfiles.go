package steps

import (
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

// syncK3sFiles writes the K3s files that have changed in the configuration, and removes those that have left it.
func (m *machine) syncK3sFiles() error {
	errs := []error{m.removeUndeclared(func(f listedFile) bool {
		isNamed := slices.ContainsFunc(m.declared, func(d stagespec.Declaration) bool { return d.Name == f.Name })
		return !isNamed && slices.ContainsFunc(stagespec.K3sDirs, func(dir string) bool {
			return stagespec.Overlap(f.Name, dir)
		})
	})}
	files := stagespec.K3sFiles(m.steps)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		err := m.addToList(files[name].Declaration)
		if err == nil && !m.isWritten(files[name]) {
			err = m.replaceK3sFile(files[name].Spec)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// writtenMarker returns the file that holds the digest of what this boot last wrote to a file of K3s.
func writtenMarker(name string) string {
	return "/run/muster/k3s-files/" + stagespec.Digest(path.Join("/", name))
}

func (m *machine) markWritten(f schema.File) error {
	return replaceFile(m.files, writtenMarker(f.Path), stagespec.Digest(f), 0o600)
}

func (m *machine) isWritten(f stagespec.K3sFile) bool {
	digest, _ := m.files.ReadFile(writtenMarker(f.Name)) // missing before the first write
	return string(digest) == f.Content
}

// writeStepFiles writes the files of a step. It replaces those of K3s atomically, because the stages write them again
// on every boot, when the disk may be full or K3s may be running.
func (r Runner) writeStepFiles(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	var errs []error
	var others []schema.File
	for _, f := range step.Files {
		if r.machine == nil || !stagespec.IsBelowAny(path.Join("/", f.Path), stagespec.K3sDirs) {
			others = append(others, f)
		} else if err := r.machine.replaceK3sFile(f); err != nil {
			errs = append(errs, err, r.machine.markWritten(f)) // or it would fail every later configuration too
		}
	}
	step.Files = others
	return errors.Join(append(errs, writeFiles(l, step, files, c))...)
}

// replaceK3sFile leaves the file unchanged if it fails. yip would truncate it, and K3s deletes the resources of an empty
// manifest.
func (m *machine) replaceK3sFile(f schema.File) error {
	lock, err := lockFile(m.files, stepsLock)
	if err != nil {
		return err
	}
	defer lock.Close()
	target := m.resolve(path.Join("/", f.Path))
	temp := f
	temp.Path = tempName(target)
	err = writeFiles(nopLogger{}, schema.Stage{Files: []schema.File{temp}}, m.files, nil)
	if err == nil {
		err = errors.Join(durable.Sync(m.path(temp.Path)), os.RemoveAll(m.path(writtenMarker(f.Path))))
	}
	if err == nil {
		err = durable.Rename(m.path(temp.Path), m.path(target))
	}
	if err != nil {
		_ = os.Remove(m.path(temp.Path)) // it may not exist
		return fmt.Errorf("write %s: %w", f.Path, err)
	}
	return m.markWritten(f)
}

// tempName returns the name under which the next content of a file is written. K3s ignores it.
func tempName(name string) string {
	return path.Join(path.Dir(name), "."+path.Base(name)+".muster-new")
}
