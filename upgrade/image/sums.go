package image

import (
	"crypto/sha256"

	"golang.org/x/sys/unix"
)

// Sums are the SHA-256 hashes of a tree's regular files, taken while the files were written or known from the tree
// that they came from. A hash that is taken from the disk instead would vouch for whatever a faulty disk has made of
// the file. A nil Sums knows no file.
type Sums map[fileState][sha256.Size]byte

// fileState names a file with its present content, under any of its names. Unpack and Patch set the time of each file
// that they note, and a write by another program changes that time.
type fileState struct {
	inode    uint64
	size     int64
	modified unix.Timespec
}

// Sums returns the hashes of the tree that Unpack laid out last.
func (i *Image) Sums() Sums { return i.sums }

// Lookup returns the hash of the file at path. It returns nil for a file that is not known, or that was changed since.
func (s Sums) Lookup(path string) []byte {
	var st unix.Stat_t
	if len(s) == 0 || unix.Lstat(path, &st) != nil {
		return nil // the caller gets the error when it reads the file
	}
	sum, known := s[newFileState(&st)]
	if !known {
		return nil
	}
	return sum[:]
}

// record keeps the hash of an entry that has just been written, if the entry is a regular file and sum is not nil.
func (s Sums) record(parent int, base string, sum []byte) error {
	var st unix.Stat_t
	if err := unix.Fstatat(parent, base, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	delete(s, newFileState(&st)) // a file that was removed may have had the same inode, size and time
	if st.Mode&unix.S_IFMT == unix.S_IFREG && sum != nil {
		s[newFileState(&st)] = [sha256.Size]byte(sum)
	}
	return nil
}

func newFileState(st *unix.Stat_t) fileState { return fileState{st.Ino, st.Size, st.Mtim} }
