package steps

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"

	"github.com/twpayne/go-vfs/v5"
)

// scratchFS is a file system confined to one directory. It records owners and modes instead of applying them, so a
// test needs no root privileges and can read files of any mode.
type scratchFS struct {
	vfs.EmptyFS // rejects the operations that the tests do not need
	root        *os.Root
	attrs       map[string]fileAttrs
}

// fileAttrs holds the simulated mode and owner of a file.
type fileAttrs struct {
	mode fs.FileMode
	syscall.Stat_t
}

const testKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ x"

// baseFiles are the initial account files and directories. An entry without content is a directory.
var baseFiles = [][2]string{
	{"etc", ""},
	{"home", ""},
	{"root", ""},
	{"var", ""},
	{"etc/ssh", ""},
	{"etc/ssh/sshd_config.d", ""},
	{passwdFile, "root:x:0:0:root:/root:/bin/bash\n"},
	{groupFile, "root:x:0:\nadmin:x:900:\n"},
	{shadowFile, "root:*:20000::::::\n"},
}

func newScratchFS() (*scratchFS, error) {
	dir, err := os.MkdirTemp("", "muster-trial-")
	if err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}
	s := &scratchFS{root: root, attrs: map[string]fileAttrs{".": {mode: 0o755}}}
	for _, f := range baseFiles {
		if f[1] == "" {
			err = errors.Join(err, s.Mkdir(f[0], 0o755))
		} else {
			err = errors.Join(err, s.WriteFile(f[0], []byte(f[1]), 0o600))
		}
	}
	if err != nil {
		s.remove()
		return nil, err
	}
	return s, nil
}

// remove deletes the directory. Errors are ignored, because they only leave temporary files behind.
func (s *scratchFS) remove() {
	s.root.Close()
	os.RemoveAll(s.root.Name())
}

// relPath returns name relative to the root. As in a chroot, ".." cannot escape.
func relPath(name string) string { return cmp.Or(path.Clean("/" + name)[1:], ".") }

func (s *scratchFS) RawPath(name string) (string, error) {
	return filepath.Join(s.root.Name(), relPath(name)), nil // there are no symlinks
}

func (s *scratchFS) Chmod(name string, mode fs.FileMode) error {
	info, err := s.Stat(name)
	if err == nil {
		m := info.(scratchFileInfo).attrs
		m.mode = mode
		s.attrs[relPath(name)] = m
	}
	return err
}

func (s *scratchFS) Chown(name string, uid, gid int) error {
	info, err := s.Stat(name)
	if err == nil {
		m := info.(scratchFileInfo).attrs
		m.Uid, m.Gid = uint32(uid), uint32(gid)
		s.attrs[relPath(name)] = m
	}
	return err
}

func (s *scratchFS) Create(name string) (*os.File, error) {
	return s.root.Create(relPath(name))
}

func (s *scratchFS) Mkdir(name string, perm fs.FileMode) error {
	err := s.root.Mkdir(relPath(name), 0o700)
	if err == nil {
		s.attrs[relPath(name)] = fileAttrs{mode: perm &^ 0o022}
	}
	return err
}

func (s *scratchFS) ReadDir(name string) ([]fs.DirEntry, error) {
	return fs.ReadDir(s.root.FS(), relPath(name))
}
func (s *scratchFS) ReadFile(name string) ([]byte, error) { return s.root.ReadFile(relPath(name)) }

func (s *scratchFS) WriteFile(name string, data []byte, perm fs.FileMode) error {
	_, err := s.root.Stat(relPath(name))
	if errors.Is(err, fs.ErrNotExist) {
		s.attrs[relPath(name)] = fileAttrs{mode: perm &^ 0o022}
	}
	return s.root.WriteFile(relPath(name), data, 0o600)
}

func (s *scratchFS) Rename(from, to string) error {
	err := s.root.Rename(relPath(from), relPath(to))
	if m, known := s.attrs[relPath(from)]; err == nil && known {
		s.attrs[relPath(to)] = m
		delete(s.attrs, relPath(from))
	}
	return err
}

func (s *scratchFS) Lstat(name string) (fs.FileInfo, error) { return s.Stat(name) }

func (s *scratchFS) Stat(name string) (fs.FileInfo, error) {
	info, err := s.root.Stat(relPath(name))
	if err != nil {
		return nil, err
	}
	m, known := s.attrs[relPath(name)]
	if !known {
		m.mode = info.Mode().Perm() // yip sets the mode through an open file
	}
	return scratchFileInfo{info, m}, nil
}

// scratchFileInfo is a FileInfo with simulated attributes.
type scratchFileInfo struct {
	fs.FileInfo
	attrs fileAttrs
}

func (m scratchFileInfo) Mode() fs.FileMode { return m.FileInfo.Mode().Type() | m.attrs.mode }
func (m scratchFileInfo) Sys() any          { return &m.attrs.Stat_t }
