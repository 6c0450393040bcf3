package steps

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/twpayne/go-vfs/v5"
)

// scratch is a file system below one folder, and nothing leads out of it. Owners and modes are written down, not set. So a
// trial needs no rights of root's, and can go on with a file that its owner may not read.
type scratch struct {
	vfs.EmptyFS // refuses what no action of a trial needs
	root        *os.Root
	marks       map[string]mark
	writable    places // nil: everywhere
}

// mark is what a machine would know of a file.
type mark struct {
	mode fs.FileMode
	syscall.Stat_t
}

// Debian's services are people, too (base-passwd). Their groups come first, in the same order: who is in one by number may
// read what belongs to it.
const (
	systemPeople = "daemon bin sys sync games man lp mail news uucp proxy www-data backup list irc nobody _apt " +
		"systemd-network systemd-resolve systemd-timesync messagebus sshd"
	systemGroups = "daemon bin sys adm games man lp mail news uucp proxy www-data backup list irc nogroup _apt " +
		"systemd-network systemd-resolve systemd-timesync messagebus input " +
		"tty disk kmem dialout cdrom sudo audio shadow utmp video plugdev staff users systemd-journal kvm render"
)

// linesOf makes a line of each name and its number.
func linesOf(form, names string) string {
	var text strings.Builder
	for i, name := range strings.Fields(names) {
		fmt.Fprintf(&text, form, name, i+1)
	}
	return text.String()
}

// image is what a machine begins with, as far as people are concerned. A name without text is a folder.
var image = [][2]string{
	{"etc", ""},
	{"home", ""},
	{"root", ""},
	{"var", ""},
	{"etc/ssh", ""},
	{path.Dir(loginsFile), ""},
	{peopleFile, "root:x:0:0:root:/root:/bin/bash\n" + linesOf("%s:x:%[2]d:%[2]d::/var:/usr/sbin/nologin\n", systemPeople)},
	{groupsFile, "root:x:0:\nadmin:x:900:\n" + linesOf("%s:x:%d:\n", systemGroups)},
	{secretsFile, "root:*:20000::::::\n"},
}

func newScratch() (*scratch, error) {
	dir, err := os.MkdirTemp("", "muster-trial-")
	if err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}
	s := &scratch{root: root, marks: map[string]mark{".": {mode: 0o755}}}
	for _, f := range image {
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

// remove leaves at worst a folder among the temporary files.
func (s *scratch) remove() {
	s.root.Close()
	os.RemoveAll(s.root.Name())
}

// in is a path below the root, as chroot reads it: ".." ends there.
func in(name string) string { return cmp.Or(path.Clean("/" + name)[1:], ".") }

func (s *scratch) RawPath(name string) (string, error) {
	return filepath.Join(s.root.Name(), in(name)), nil // there are no links
}

func (s *scratch) Chmod(name string, mode fs.FileMode) error {
	info, err := s.Stat(name)
	if err == nil {
		m := info.(marked).mark
		m.mode = mode
		s.marks[in(name)] = m
	}
	return err
}

func (s *scratch) Chown(name string, uid, gid int) error {
	info, err := s.Stat(name)
	if err == nil {
		m := info.(marked).mark
		m.Uid, m.Gid = uint32(uid), uint32(gid)
		s.marks[in(name)] = m
	}
	return err
}

// readOnly refuses what would be in the machine's image.
func (s *scratch) readOnly(name string) error {
	if s.writable != nil && s.writable.lack(name) {
		return &fs.PathError{Op: "write", Path: name, Err: syscall.EROFS}
	}
	return nil
}

func (s *scratch) Create(name string) (*os.File, error) {
	if err := s.readOnly(name); err != nil {
		return nil, err
	}
	return s.root.Create(in(name))
}

func (s *scratch) Mkdir(name string, perm fs.FileMode) error {
	err := s.readOnly(name)
	if err == nil {
		err = s.root.Mkdir(in(name), 0o700)
	}
	if err == nil {
		s.marks[in(name)] = mark{mode: perm &^ 0o022}
	}
	return err
}

func (s *scratch) ReadDir(name string) ([]fs.DirEntry, error) {
	return fs.ReadDir(s.root.FS(), in(name))
}
func (s *scratch) ReadFile(name string) ([]byte, error) { return s.root.ReadFile(in(name)) }

func (s *scratch) WriteFile(name string, data []byte, perm fs.FileMode) error {
	if err := s.readOnly(name); err != nil {
		return err
	}
	_, err := s.root.Stat(in(name))
	if errors.Is(err, fs.ErrNotExist) {
		s.marks[in(name)] = mark{mode: perm &^ 0o022}
	}
	return s.root.WriteFile(in(name), data, 0o600)
}

func (s *scratch) Rename(from, to string) error {
	err := s.root.Rename(in(from), in(to))
	if m, known := s.marks[in(from)]; err == nil && known {
		s.marks[in(to)] = m
		delete(s.marks, in(from))
	}
	return err
}

func (s *scratch) Lstat(name string) (fs.FileInfo, error) { return s.Stat(name) }

func (s *scratch) Stat(name string) (fs.FileInfo, error) {
	info, err := s.root.Stat(in(name))
	if err != nil {
		return nil, err
	}
	m, known := s.marks[in(name)]
	if !known {
		m.mode = info.Mode().Perm() // yip sets it through an open file
	}
	return marked{info, m}, nil
}

// marked is a file with what a machine would know of it.
type marked struct {
	fs.FileInfo
	mark mark
}

func (m marked) Mode() fs.FileMode { return m.FileInfo.Mode().Type() | m.mark.mode }
func (m marked) Sys() any          { return &m.mark.Stat_t }
