package steps

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/twpayne/go-vfs/v5"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/durable"
)

// yip only adds, so a file in a persistent directory would outlive its place in the configuration. The journal records
// the state of each resource before a step first changes it, and restores that state once the step is gone:
//
//   - A file is removed, or gets back the content, mode and owner that it had.
//   - A directory is removed if a step created it and it is empty. Home directories are never touched.
//   - A unit gets back the symlinks that it had.
//
// A record is saved before the change and deleted after the restoration, so both can be repeated after a power cut.

const (
	// journalDir is not in the agent's state directory, which can be wiped while the files remain.
	journalDir  = "/usr/local/.state/managed"
	journalFile = journalDir + "/journal.json"
)

// record describes a resource that steps have changed.
type record struct {
	stagespec.Resource
	// Path is the path of a file or directory with symlinks resolved.
	Path string `json:"path,omitempty"`
	// Declarations are the IDs of the declarations that have taken effect. A directory without any was created only as
	// the parent of another resource.
	Declarations []string `json:"declarations,omitempty"`
	// Content identifies the content of the last declaration that was written.
	Content string `json:"content,omitempty"`
	// Original is nil if the path did not exist. The content of an original file is saved at [originalCopy].
	Original *attributes `json:"original,omitempty"`
	// Links are a unit's original symlinks and their targets.
	Links map[string]string `json:"links,omitempty"`
}

type attributes struct {
	Mode fs.FileMode `json:"mode"`
	UID  int         `json:"uid"`
	GID  int         `json:"gid"`
}

// originalCopy returns where the journal keeps the content that a file had before it was overwritten.
func originalCopy(name string) string { return path.Join(journalDir, stagespec.Digest(name)) }

type records []*record

func (all records) find(r stagespec.Resource) *record {
	if i := slices.IndexFunc(all, func(rec *record) bool { return rec.Resource == r }); i >= 0 {
		return all[i]
	}
	return nil
}

// journal compares a machine's records with one configuration.
type journal struct {
	files    vfs.FS
	shell    Shell
	steps    []stagespec.PlacedStep
	declared map[stagespec.Resource][]string // declaration IDs
	homes    []string
	// partial is true if a part of the configuration is unreadable. Nothing is restored then, or a typo would remove
	// the machine's network configuration.
	partial bool
}

func (r Runner) openJournal(s stagespec.Stages) (*journal, error) {
	stages, err := s.Steps()
	if err != nil {
		return nil, err
	}
	j := &journal{
		files: r.files(), shell: r.shell(), steps: stagespec.AutomaticSteps(stages), declared: map[stagespec.Resource][]string{},
		partial: s.Unreadable || s.Incomplete,
	}
	for _, step := range j.steps {
		for _, d := range step.Declarations() {
			j.declared[d.Resource] = append(j.declared[d.Resource], d.ID)
		}
		for name, user := range step.Users {
			j.homes = append(j.homes, stagespec.HomeDir(name, user.Homedir))
		}
	}
	return j, nil
}

// path returns the path of name in the host's file system.
func (j *journal) path(name string) string {
	raw, _ := j.files.RawPath(name) // fails only for a relative name
	return raw
}

// resolve returns name with the symlinks in its existing part resolved. Steps write through symlinks.
func (j *journal) resolve(name string) string {
	resolved, err := filepath.EvalSymlinks(j.path(name))
	switch {
	case name == "/":
		return name
	case err != nil:
		return path.Join(j.resolve(path.Dir(name)), path.Base(name))
	}
	root, _ := filepath.EvalSymlinks(j.path("/")) // it exists, because name does
	return path.Join("/", strings.TrimPrefix(resolved, root))
}

// volatileFileSystems lose their content in a reboot. The overlays of a Muster OS image are backed by memory.
var volatileFileSystems = []int64{
	unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.PROC_SUPER_MAGIC, unix.SYSFS_MAGIC, unix.CGROUP2_SUPER_MAGIC,
}

// isPersistent reports whether a file written to name would survive a reboot. Other files need no record, and their
// originals may belong to another image after the reboot.
func (j *journal) isPersistent(name string) bool {
	dir, device := j.nearestDir(name)
	var info unix.Statfs_t
	if unix.Statfs(dir, &info) != nil || info.Flags&unix.ST_RDONLY != 0 {
		return false
	}
	_, journalDevice := j.nearestDir(journalDir)
	return device == journalDevice || !slices.Contains(volatileFileSystems, int64(info.Type)) //nolint:unconvert // 32-bit
}

// nearestDir returns the host path and the device of the innermost existing directory at or above name.
func (j *journal) nearestDir(name string) (dir string, device uint64) {
	for ; ; name = path.Dir(name) {
		var info unix.Stat_t
		err := unix.Stat(j.path(name), &info)
		if isDir := err == nil && info.Mode&unix.S_IFMT == unix.S_IFDIR; isDir || name == "/" {
			return j.path(name), info.Dev
		}
	}
}

// load returns the records. A corrupt journal has none, so the files that it listed are kept.
func (j *journal) load() (all records, err error) {
	text, err := os.ReadFile(j.path(journalFile))
	if err != nil && !isAbsent(err) {
		return nil, fmt.Errorf("read the list of managed files: %w", err)
	}
	if json.Unmarshal(text, &all) != nil || slices.Contains(all, nil) {
		return nil, nil
	}
	return all, nil
}

// update changes the records under a lock, because the agent runs alongside the late stages. The records are saved even
// if change fails.
func (j *journal) update(change func(*records) error) error {
	if err := os.MkdirAll(j.path(journalDir), 0o700); err != nil {
		return fmt.Errorf("create the list of managed files: %w", err)
	}
	dir, err := os.Open(j.path(journalDir))
	if err != nil {
		return fmt.Errorf("open the list of managed files: %w", err)
	}
	defer dir.Close() // releases the lock
	if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock the list of managed files: %w", err)
	}
	all, err := j.load()
	if err != nil {
		return err
	}
	before, _ := json.Marshal(all) // records are always encodable
	failed := change(&all)
	if after, _ := json.Marshal(all); !bytes.Equal(before, after) {
		if err := durable.WriteFile(j.path(journalFile), after, 0o600); err != nil {
			return errors.Join(failed, fmt.Errorf("save the list of managed files: %w", err))
		}
		j.removeUnusedCopies(all)
	}
	return failed
}

// removeUnusedCopies deletes the originals that no record refers to. After an error, the next update tries again.
func (j *journal) removeUnusedCopies(all records) {
	used := map[string]bool{journalFile: true}
	for _, rec := range all {
		if rec.Original != nil {
			used[originalCopy(rec.Name)] = true
		}
	}
	entries, _ := os.ReadDir(j.path(journalDir))
	for _, e := range entries {
		if name := path.Join(journalDir, e.Name()); !used[name] {
			_ = os.Remove(j.path(name))
		}
	}
}

// claim records the state of resources that are about to change. It ignores declarations that are not part of the
// configuration.
func (j *journal) claim(declarations []stagespec.Declaration) error {
	declarations = slices.DeleteFunc(declarations, func(d stagespec.Declaration) bool {
		return !slices.Contains(j.declared[d.Resource], d.ID) || !j.isPersistent(j.locate(d.Resource))
	})
	if len(declarations) == 0 {
		return nil
	}
	return j.update(func(all *records) error {
		for _, d := range declarations {
			if d.OnlyCreates && all.find(d.Resource) == nil {
				if _, err := os.Stat(j.path(d.Name)); err == nil {
					continue // the step changes nothing, so a later change of its owner or mode must stay
				}
			}
			rec, err := j.ensureRecord(all, d.Resource)
			if err != nil {
				return fmt.Errorf("save the original state of %s: %w", d.Name, err)
			}
			if rec == nil {
				continue
			}
			if j.isWithdrawn(rec) && !j.partial { // it was absent when the others were restored
				rec.Declarations = nil
			}
			if rec.Content = d.Content; !slices.Contains(rec.Declarations, d.ID) {
				rec.Declarations = append(rec.Declarations, d.ID)
			}
		}
		return nil
	})
}

// locate returns the path at which a resource is stored.
func (j *journal) locate(r stagespec.Resource) string {
	if r.Kind == stagespec.KindUnit {
		return stagespec.UnitDir
	}
	return j.resolve(r.Name)
}

// ensureRecord returns the record of a resource. It adds a missing one, and those of missing parent directories. It
// returns nil for a home directory, and if the path is of another type, such as a device.
func (j *journal) ensureRecord(all *records, r stagespec.Resource) (rec *record, err error) {
	if rec = all.find(r); rec != nil {
		return rec, nil
	}
	rec = &record{Resource: r}
	if r.Kind == stagespec.KindUnit {
		if rec.Links, err = j.unitLinks(r.Name); err == nil {
			*all = append(*all, rec)
		}
		return rec, err
	}
	rec.Path = j.resolve(r.Name)
	info, err := os.Lstat(j.path(rec.Path))
	switch {
	case isAbsent(err):
		err = nil
		parent := stagespec.Resource{Kind: stagespec.KindDirectory, Name: path.Dir(r.Name)}
		if _, missing := os.Lstat(j.path(parent.Name)); missing != nil {
			_, err = j.ensureRecord(all, parent)
		}
	case err != nil:
	case !isOfKind(r.Kind, info):
		return nil, nil
	default:
		owner := info.Sys().(*syscall.Stat_t)
		rec.Original = &attributes{info.Mode() &^ fs.ModeType, int(owner.Uid), int(owner.Gid)}
		if r.Kind == stagespec.KindFile {
			err = copyFile(j.path(rec.Path), j.path(originalCopy(r.Name)), nil)
		}
	}
	isHome := path.Dir(r.Name) == homeRoot || slices.Contains(j.homes, r.Name)
	if err != nil || (isHome && r.Kind == stagespec.KindDirectory) {
		return nil, err
	}
	*all = append(*all, rec)
	return rec, nil
}

func isOfKind(k stagespec.ResourceKind, info fs.FileInfo) bool {
	if k == stagespec.KindDirectory {
		return info.IsDir()
	}
	return info.Mode().IsRegular()
}

func isAbsent(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) }

// copyFile replaces to atomically with a copy of from. Without attributes, only its owner can read the copy.
func copyFile(from, to string, with *attributes) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close() // read-only
	mode := fs.FileMode(0o600)
	if with != nil {
		mode = with.Mode
	}
	return durable.Write(to, mode, func(w io.Writer) error {
		if _, err := io.Copy(w, source); err != nil {
			return err
		}
		if f, ok := w.(*os.File); ok && with != nil {
			return f.Chown(with.UID, with.GID) // not by name, which the directory's owner could swap for a symlink
		}
		return nil
	})
}

func (a attributes) apply(name string) error {
	if err := os.Chown(name, a.UID, a.GID); err != nil {
		return err
	}
	if err := os.Chmod(name, a.Mode); err != nil {
		return err
	}
	return durable.Sync(name)
}

// unitLinks returns the symlinks in UnitDir that have a unit's name or point to it, and their targets.
func (j *journal) unitLinks(unit string) (map[string]string, error) {
	links, dir := map[string]string{}, j.path(stagespec.UnitDir)
	err := filepath.WalkDir(dir, func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.Type() != fs.ModeSymlink {
			return err
		}
		target, err := os.Readlink(name)
		if e.Name() == unit || path.Base(target) == unit {
			links[stagespec.UnitDir+strings.TrimPrefix(name, dir)] = target
		}
		return err
	})
	if isAbsent(err) {
		return links, nil
	}
	return links, err
}

// isWithdrawn reports whether a declaration that has taken effect was removed from the configuration. The resource is
// then restored even if other declarations of it remain. Those take effect again, as they would on a new machine.
func (j *journal) isWithdrawn(rec *record) bool {
	return slices.ContainsFunc(rec.Declarations, func(id string) bool {
		return !slices.Contains(j.declared[rec.Resource], id)
	})
}

// isPresent reports whether a record's path exists. A missing path may be on a volume that is not mounted yet.
func (j *journal) isPresent(rec *record) bool {
	_, err := os.Lstat(j.path(j.locate(rec.Resource)))
	return err == nil && j.isPersistent(j.locate(rec.Resource))
}

// isRedirected reports whether a symlink has appeared in a record's path. Root must not follow it, because the owner of
// any directory in the path could have put it there.
func (j *journal) isRedirected(rec *record) bool {
	return j.resolve(rec.Path) != rec.Path
}

// release restores the selected resources that were removed from the configuration. If it cannot restore a resource, it
// keeps the record, so that the next call tries again.
func (j *journal) release(ctx context.Context, selected func(*record) bool) error {
	if all, err := j.load(); len(all) == 0 || j.partial {
		return err
	}
	return j.update(func(all *records) error {
		var errs []error
		// Descending, so that a directory comes after its contents.
		ordered := slices.SortedFunc(slices.Values(*all), func(a, b *record) int { return strings.Compare(b.Name, a.Name) })
		for _, rec := range ordered {
			isParent := len(rec.Declarations) == 0
			if !selected(rec) || !(isParent || j.isWithdrawn(rec)) {
				continue
			}
			holdsOthers := slices.ContainsFunc(*all, func(other *record) bool {
				return strings.HasPrefix(other.Name, rec.Name+"/")
			})
			if holdsOthers && rec.Kind == stagespec.KindDirectory && rec.Original == nil {
				rec.Declarations = nil
			} else if err := j.restore(ctx, rec); err != nil {
				errs = append(errs, fmt.Errorf("remove %s, which is no longer in the configuration: %w", rec.Name, err))
			} else {
				*all = slices.DeleteFunc(*all, func(other *record) bool { return other == rec })
			}
		}
		return errors.Join(errs...)
	})
}

// localCADir holds the certificates that update-ca-certificates copies into the system's bundle, which is persistent.
const localCADir = "/usr/local/share/ca-certificates"

// restore returns a resource to its original state.
func (j *journal) restore(ctx context.Context, rec *record) error {
	if rec.Kind == stagespec.KindUnit {
		return j.restoreLinks(rec)
	}
	if err := j.restorePath(rec); err != nil && !isAbsent(err) {
		return err
	}
	if rec.Kind == stagespec.KindFile && stagespec.IsWithin(rec.Name, localCADir) {
		_, err := j.shell.Run(ctx, "! command -v update-ca-certificates || update-ca-certificates")
		return err
	}
	return nil
}

func (j *journal) restorePath(rec *record) error {
	name := j.path(rec.Path)
	info, err := os.Lstat(name)
	wasReplaced := j.isRedirected(rec) || (err == nil && !isOfKind(rec.Kind, info))
	if wasReplaced || !j.isPersistent(rec.Path) {
		return nil
	}
	_ = os.Remove(j.path(tempName(rec.Path))) // it exists only after an interruption
	switch {
	case rec.Original == nil:
		return removeUnlessUsed(name)
	case rec.Kind == stagespec.KindDirectory:
		return rec.Original.apply(name)
	}
	return copyFile(j.path(originalCopy(rec.Name)), name, rec.Original)
}

// removeUnlessUsed removes a file, or a directory that is neither a mount point nor has contents.
func removeUnlessUsed(name string) error {
	err := os.Remove(name)
	switch {
	case errors.Is(err, unix.ENOTEMPTY), errors.Is(err, unix.EBUSY):
		return nil
	case err != nil:
		return err
	}
	return durable.Sync(filepath.Dir(name))
}

func (j *journal) restoreLinks(rec *record) error {
	links, err := j.unitLinks(rec.Name)
	errs := []error{err}
	for _, name := range slices.Sorted(maps.Keys(links)) {
		if links[name] != rec.Links[name] {
			errs = append(errs, removeUnlessUsed(j.path(name)))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(rec.Links)) {
		link := j.path(name)
		if _, err := os.Lstat(link); isAbsent(err) {
			dir := filepath.Dir(link)
			errs = append(errs, os.MkdirAll(dir, 0o755), os.Symlink(rec.Links[name], link), durable.Sync(dir))
		}
	}
	return errors.Join(errs...)
}

// ClaimUnder records the current state of the configuration's resources under dirs as their original state, unless they
// have a record. Call it before dirs are restored from a backup that contains those resources.
func (r Runner) ClaimUnder(dirs []string, s stagespec.Stages) error {
	j, err := r.openJournal(s)
	if err != nil {
		return err
	}
	var all []stagespec.Declaration
	for _, step := range j.steps {
		for _, d := range step.Declarations() {
			if slices.ContainsFunc(dirs, func(dir string) bool { return stagespec.IsWithin(j.path(j.locate(d.Resource)), dir) }) {
				d.Content = ""
				all = append(all, d)
			}
		}
	}
	return j.claim(all)
}

// Outdated returns the sorted names of the files, directories and units that were removed from the configuration but
// still exist on the machine, and of the K3s files and users that [Runner.Sync] has not applied yet.
func (r Runner) Outdated(s stagespec.Stages) (names []string, err error) {
	j, err := r.openJournal(s)
	if err != nil {
		return nil, err
	}
	all, err := j.load()
	if err != nil {
		return nil, err
	}
	for _, rec := range all {
		if j.isWithdrawn(rec) && j.isPresent(rec) {
			names = append(names, rec.Name)
		}
	}
	for _, f := range j.unwrittenK3sFiles(all) {
		names = append(names, f.Name)
	}
	logins, err := loadLoginRecords(j.files)
	if err != nil {
		return nil, err
	}
	for _, name := range logins.changed(wantedLogins(stagespec.FindLoginSteps(j.steps))) {
		names = append(names, "user "+name)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}
