package image

import (
	"crypto/sha256"

	"golang.org/x/sys/unix"
)

// Sums holds the SHA-256 hashes of a tree's regular files, computed while they were written or taken from their source
// tree. Hashing the files on the disk instead would hide corruption by a faulty disk. The keys are inode numbers,
// so the hashes are valid only for the unmodified tree. A nil Sums is empty.
type Sums map[uint64][sha256.Size]byte

// Sums returns the hashes of the files that the last Unpack wrote.
func (i *Image) Sums() Sums { return i.sums }

// Lookup returns the hash of the file at path, or nil if the file is unknown.
func (s Sums) Lookup(path string) []byte {
	var st unix.Stat_t
	if len(s) == 0 || unix.Lstat(path, &st) != nil {
		return nil // the caller gets the error when it reads the file
	}
	sum, known := s[st.Ino]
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
	delete(s, st.Ino) // a file that was removed may have had the same inode
	if st.Mode&unix.S_IFMT == unix.S_IFREG && sum != nil {
		s[st.Ino] = [sha256.Size]byte(sum)
	}
	return nil
}
