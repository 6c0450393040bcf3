package contract

import (
	"errors"
	"io"
	"iter"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/rootfs"
)

// rootDir is the root file system under inspection, with the queries that the checks share.
type rootDir struct{ *rootfs.Dir }

func openRootDir(dir string) (*rootDir, error) {
	d, err := rootfs.Open(dir)
	if err != nil {
		return nil, err
	}
	return &rootDir{d}, nil
}

// checkFile requires a regular file that is not empty. Its errors, like those of the other check methods, omit the file
// name, because a [Violation] prints the name in front of them.
func (r *rootDir) checkFile(name string) error {
	st, err := r.Stat(name)
	switch {
	case err != nil:
		return err
	case st.Mode&unix.S_IFMT != unix.S_IFREG:
		return errors.New("is not a regular file")
	case st.Size == 0:
		return errors.New("is empty")
	}
	return nil
}

// checkNonLink is like checkFile, but rejects a symbolic link: GRUB resolves links differently.
func (r *rootDir) checkNonLink(name string) error {
	st, err := r.Lstat(name)
	if err == nil && st.Mode&unix.S_IFMT == unix.S_IFLNK {
		return errors.New("must be a regular file, not a symlink")
	}
	return r.checkFile(name)
}

func (r *rootDir) checkExecutable(name string) error {
	if err := r.checkFile(name); err != nil {
		return err
	}
	if st, err := r.Stat(name); err != nil || st.Mode&0o111 == 0 {
		return errors.New("is not executable")
	}
	return nil
}

func (r *rootDir) checkDir(name string) error {
	st, err := r.Stat(name)
	if err == nil && st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return errors.New("is not a directory")
	}
	return err
}

// list returns the sorted names in a directory, or nil if it cannot be read.
func (r *rootDir) list(dir string) []string {
	f, err := r.Open(dir)
	if err != nil {
		return nil
	}
	defer f.Close()
	names, _ := f.Readdirnames(-1) // use whatever was read
	slices.Sort(names)
	return names
}

// read returns the first MiB of a file, or nil if it cannot be read.
func (r *rootDir) read(name string) []byte {
	f, err := r.Open(name)
	if err != nil {
		return nil
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, 1<<20))
	if err != nil { // a directory
		return nil
	}
	return data
}

// readAll returns a small file, or the concatenated files of a directory.
func (r *rootDir) readAll(name string) []byte {
	text := r.read(name)
	for _, in := range r.list(name) {
		text = append(append(text, r.read(path.Join(name, in))...), '\n')
	}
	return text
}

// dropIns returns the *.conf files of a drop-in directory, first from /usr/lib and then from /etc.
func (r *rootDir) dropIns(dropIn string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for _, dir := range []string{path.Join("usr/lib", dropIn), path.Join("etc", dropIn)} {
			for _, name := range r.list(dir) {
				if at := path.Join(dir, name); strings.HasSuffix(name, ".conf") && !yield(at, r.read(at)) {
					return
				}
			}
		}
	}
}
