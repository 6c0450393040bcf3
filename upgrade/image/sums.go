package image

import (
	"crypto/sha256"
	"hash"

	"golang.org/x/sys/unix"
)

// Sum returns the SHA-256 that a file had in the image, taken while Unpack wrote the file. It returns nil for a file that
// Unpack did not write, or that was changed since. A hash that is taken from the disk instead would vouch for whatever
// a faulty disk has made of the file.
func (i *Image) Sum(path string) []byte {
	var st unix.Stat_t
	if unix.Lstat(path, &st) != nil {
		return nil // the caller gets the error when it reads the file
	}
	sum, known := i.sums[stateOf(&st)]
	if !known {
		return nil
	}
	return sum[:]
}

// sums are the hashes of the regular files in one file system.
type sums map[fileState][sha256.Size]byte

// fileState names a file with its present content, under any of its names. Unpack gives each file the time that the image
// names, and a later write gives it the clock's.
type fileState struct {
	inode    uint64
	size     int64
	modified unix.Timespec
}

func stateOf(st *unix.Stat_t) fileState { return fileState{st.Ino, st.Size, st.Mtim} }

// note keeps the hash of an entry that has just been written, if it is a regular file.
func (s sums) note(parent int, base string, sum hash.Hash) error {
	var st unix.Stat_t
	if err := unix.Fstatat(parent, base, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT == unix.S_IFREG {
		s[stateOf(&st)] = [sha256.Size]byte(sum.Sum(nil))
	}
	return nil
}
