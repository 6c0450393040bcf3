package steps

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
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
	"github.com/muster-edge/muster/internal/repair"
)

// Most of what steps write is gone after a reboot. The file list names the rest, so that it can be removed once it has
// left the configuration. It also names K3s's files, which are removed without a reboot. An entry is saved before its
// file is written and dropped after the file is removed, so both can be repeated after a power cut.

const (
	// fileListPath is not in the agent's state directory, which can be wiped while the files remain.
	fileListPath = "/usr/local/.state/files.json"
	// imageDir is where muster-init mounts the unmodified image.
	imageDir = "/run/initramfs/image"
)

// listedFile is a file that a step has written, or a directory that it has created.
type listedFile struct {
	Name  string `json:"name"` // as in the configuration
	Path  string `json:"path"` // with symlinks resolved
	IsDir bool   `json:"is_dir,omitempty"`
	// ID is that of the [stagespec.Declaration]. It is empty for a directory that was created only as a parent.
	ID string `json:"id,omitempty"`
}

// machine compares a machine's files and users with one configuration.
type machine struct {
	files    vfs.FS
	steps    []stagespec.PlacedStep
	declared []stagespec.Declaration
	homes    []string
	// partial is true if a part of the configuration is unreadable. Nothing is removed then, because a typo must not
	// delete files or lock users out.
	partial bool
}

func newMachine(files vfs.FS, s stagespec.Stages) *machine {
	_, invalid := s.Steps()
	m := &machine{files: files, steps: s.AutomaticSteps(), partial: s.Unreadable || s.Incomplete || invalid != nil}
	for _, step := range m.steps {
		m.declared = append(m.declared, step.Declarations()...)
		for name, user := range step.Users {
			m.homes = append(m.homes, stagespec.HomeDir(name, user.Homedir))
		}
	}
	return m
}

func (m *machine) isDeclared(id string) bool {
	return slices.ContainsFunc(m.declared, func(d stagespec.Declaration) bool { return d.ID == id })
}

// path returns the path of name in the host's file system.
func (m *machine) path(name string) string {
	raw, _ := m.files.RawPath(name) // fails only for a relative name
	return raw
}

// resolve returns name with the symlinks in its existing part resolved. Steps write through symlinks.
func (m *machine) resolve(name string) string {
	resolved, err := filepath.EvalSymlinks(m.path(name))
	switch {
	case name == "/":
		return name
	case err != nil:
		return path.Join(m.resolve(path.Dir(name)), path.Base(name))
	}
	root, _ := filepath.EvalSymlinks(m.path("/")) // it exists, because name does
	return path.Join("/", strings.TrimPrefix(resolved, root))
}

// volatileFileSystems lose their content in a reboot. The overlays of a Muster OS image are backed by memory.
var volatileFileSystems = []int64{
	unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.PROC_SUPER_MAGIC, unix.SYSFS_MAGIC, unix.CGROUP2_SUPER_MAGIC,
}

// isPersistent reports whether a file written to name would survive a reboot.
func (m *machine) isPersistent(name string) bool {
	dir, device := m.nearestDir(name)
	var info unix.Statfs_t
	if unix.Statfs(dir, &info) != nil || info.Flags&unix.ST_RDONLY != 0 {
		return false
	}
	_, listDevice := m.nearestDir(path.Dir(fileListPath))
	return device == listDevice || !slices.Contains(volatileFileSystems, int64(info.Type)) //nolint:unconvert // 32-bit
}

// nearestDir returns the host path and the device of the innermost existing directory at or above name.
func (m *machine) nearestDir(name string) (dir string, device uint64) {
	for ; ; name = path.Dir(name) {
		var info unix.Stat_t
		err := unix.Stat(m.path(name), &info)
		if isDir := err == nil && info.Mode&unix.S_IFMT == unix.S_IFDIR; isDir || name == "/" {
			return m.path(name), info.Dev
		}
	}
}

func isAbsent(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) }

// exists reports whether a listed file is there. If not, its volume may not be mounted yet.
func (m *machine) exists(f listedFile) bool {
	_, err := os.Lstat(m.path(f.Path))
	return err == nil
}

// loadList returns the file list, from its spare if it is damaged.
func (m *machine) loadList() (list []listedFile, err error) {
	text, err := m.files.ReadFile(fileListPath)
	if damage := repair.SpareOf(m.path(fileListPath)).Compare(); damage != nil {
		text, err = damage.Copy, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	if err != nil && !isAbsent(err) {
		return nil, fmt.Errorf("read %s: %w; delete it to start a new list of managed files", fileListPath, err)
	}
	return list, nil
}

// updateList replaces the file list with the result of change. It needs no disk space if that is the same list.
func (m *machine) updateList(change func([]listedFile) []listedFile) error {
	lock, err := lockFile(m.files, stepsLock)
	if err != nil {
		return err
	}
	defer lock.Close()
	before, err := m.loadList()
	if err != nil {
		return err
	}
	after := change(slices.Clone(before))
	if slices.Equal(before, after) {
		return nil
	}
	text, _ := json.Marshal(after) // strings are always encodable
	name := m.path(fileListPath)
	return errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), repair.SpareOf(name).Write(text))
}

// addToList lists files that are about to be written, if the configuration declares them and no reboot removes them.
func (m *machine) addToList(declarations ...stagespec.Declaration) error {
	declarations = slices.DeleteFunc(declarations, func(d stagespec.Declaration) bool {
		needsRemoval := stagespec.IsBelowAny(d.Name, stagespec.K3sDirs) || m.isPersistent(m.resolve(d.Name))
		return !needsRemoval || !m.isDeclared(d.ID)
	})
	if len(declarations) == 0 {
		return nil
	}
	return m.updateList(func(list []listedFile) []listedFile {
		for _, d := range declarations {
			list = m.withEntry(list, d)
		}
		return list
	})
}

// withEntry adds a file and its missing parents to list. It leaves out what must never be removed: home directories,
// directories that no step created, and devices.
func (m *machine) withEntry(list []listedFile, d stagespec.Declaration) []listedFile {
	entry := listedFile{Name: d.Name, Path: m.resolve(d.Name), IsDir: d.IsDir, ID: d.ID}
	isSame := func(f listedFile) bool { return f.Path == entry.Path && f.IsDir == entry.IsDir }
	switch info, err := os.Lstat(m.path(entry.Path)); {
	case d.IsDir && (path.Dir(d.Name) == homeRoot || slices.Contains(m.homes, d.Name)):
		return list
	case slices.ContainsFunc(list, isSame): // an earlier declaration must no longer cause its removal
		list = slices.DeleteFunc(list, func(f listedFile) bool { return isSame(f) && f != entry && !m.isDeclared(f.ID) })
		if slices.Contains(list, entry) {
			return list
		}
	case isAbsent(err):
		if _, err := os.Lstat(m.path(path.Dir(d.Name))); err != nil {
			list = m.withEntry(list, stagespec.Declaration{Name: path.Dir(d.Name), IsDir: true})
		}
	case err != nil, d.IsDir, !info.Mode().IsRegular():
		return list
	}
	return append(list, entry)
}

// removeUndeclared removes the selected files if a declaration that wrote them has left the configuration. Any other
// declarations of such a file then take effect as on a new machine. A file that cannot be removed stays listed.
func (m *machine) removeUndeclared(selected func(listedFile) bool) error {
	if list, err := m.loadList(); len(list) == 0 || m.partial {
		return err
	}
	var failed error
	err := m.updateList(func(list []listedFile) []listedFile {
		contentsFirst := func(a, b listedFile) int { return strings.Compare(b.Path, a.Path) }
		for _, f := range slices.SortedFunc(slices.Values(list), contentsFirst) {
			isInside := func(other listedFile) bool { return strings.HasPrefix(other.Path, f.Path+"/") }
			if m.isDeclared(f.ID) || !selected(f) || slices.ContainsFunc(list, isInside) {
				continue
			}
			if err := m.remove(f); err != nil && !isAbsent(err) {
				failed = errors.Join(failed, fmt.Errorf("remove %s, which is no longer in the configuration: %w", f.Name, err))
				continue
			}
			list = slices.DeleteFunc(list, func(other listedFile) bool { return other == f })
		}
		return list
	})
	return errors.Join(failed, err)
}

// remove deletes a file or an empty directory. If the image has the file, the image's version replaces it.
func (m *machine) remove(f listedFile) error {
	if m.resolve(f.Path) != f.Path {
		return nil // root must not follow a new symlink, which the owner of any directory in the path could have made
	}
	_ = os.Remove(m.path(writtenMarker(f.Name))) // only K3s's files have these
	_ = os.Remove(m.path(tempName(f.Path)))
	name := m.path(f.Path)
	if info, err := os.Lstat(name); err != nil || info.IsDir() != f.IsDir {
		return err
	}
	if info, err := m.files.Lstat(imageDir + f.Path); err == nil && info.Mode().IsRegular() {
		return copyFile(m.path(imageDir+f.Path), name, info)
	}
	err := os.Remove(name)
	if errors.Is(err, unix.ENOTEMPTY) || errors.Is(err, unix.EBUSY) {
		return nil // it holds data, or is a mount point
	}
	return errors.Join(err, durable.Sync(filepath.Dir(name)))
}

// copyFile replaces to atomically with a copy of from, which has the mode and owner in info.
func copyFile(from, to string, info fs.FileInfo) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close() // read-only
	owner := info.Sys().(*syscall.Stat_t)
	return durable.Write(to, info.Mode(), func(w io.Writer) error {
		_, err := io.Copy(w, source)
		// Not by name, which the directory's owner could swap for a symlink.
		return errors.Join(err, w.(*os.File).Chown(int(owner.Uid), int(owner.Gid)))
	})
}
