package image

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// NoSpaceError reports a full directory, with a hint on how to use another. It wraps ENOSPC.
type NoSpaceError struct {
	err    error
	remedy string // a clause that begins with a verb
}

func (e *NoSpaceError) Error() string {
	return fmt.Sprintf("%v; free up space, or %s", e.err, e.remedy)
}

func (e *NoSpaceError) Unwrap() error { return e.err }

// CheckSpace returns a [NoSpaceError] if dir has fewer than the given bytes free. remedy is an alternative to freeing
// space, and begins with a verb.
func CheckSpace(dir string, bytes int64, remedy string) error {
	const mib = 1 << 20
	free, err := FreeBytes(dir)
	if err == nil && free < bytes {
		err = fmt.Errorf("%s has %d MiB free, but %d MiB are required: %w",
			dir, free/mib, (bytes+mib-1)/mib, unix.ENOSPC)
		err = &NoSpaceError{err, remedy}
	}
	return err
}

// FitsInReserve reports whether a download is small, and fits in dir if root uses the file system's reserved blocks. No
// other limit should refuse it, because it may be the release that frees the disk.
func FitsInReserve(dir string, bytes int64) bool {
	const small = 64 << 20
	var fs unix.Statfs_t
	return os.Geteuid() == 0 && unix.Statfs(dir, &fs) == nil && bytes <= min(small, int64(fs.Bfree)*fs.Bsize)
}

// FreeBytes returns the space available in dir.
func FreeBytes(dir string) (int64, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return 0, fmt.Errorf("check free space in %s: %w", dir, err)
	}
	return int64(fs.Bavail) * fs.Bsize, nil
}

// cacheRemedy is the hint for a full cache or scratch directory.
const cacheRemedy = "select another directory with --cache DIR or the TMPDIR environment variable"

// wrapNoSpace adds cacheRemedy to an ENOSPC error.
func wrapNoSpace(err error) error {
	if errors.Is(err, unix.ENOSPC) {
		return &NoSpaceError{err, cacheRemedy}
	}
	return err
}

// TempDir returns the directory for temporary copies of whole images. It prefers /var/tmp, because /tmp is often a
// small tmpfs.
func TempDir() string {
	const disk = "/var/tmp"
	if _, err := os.Stat(disk); err != nil || os.Getenv("TMPDIR") != "" {
		return os.TempDir()
	}
	return disk
}
