package image

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// NoSpaceError says of a folder without room how another one is used. It wraps ENOSPC.
type NoSpaceError struct {
	err    error
	remedy string // a clause that begins with a verb
}

func (e *NoSpaceError) Error() string {
	return fmt.Sprintf("%v; free some space there, or %s", e.err, e.remedy)
}

func (e *NoSpaceError) Unwrap() error { return e.err }

// CheckSpace returns a [NoSpaceError] with the numbers when a folder has room for less than so many bytes. remedy is what a person
// can do beside making room, and begins with a verb.
func CheckSpace(dir string, bytes int64, remedy string) error {
	const mib = 1 << 20
	free, err := FreeBytes(dir)
	if err == nil && free < bytes {
		err = fmt.Errorf("%s has %d MiB free, and %d MiB are needed: %w", dir, free/mib, (bytes+mib-1)/mib, unix.ENOSPC)
		err = &NoSpaceError{err, remedy}
	}
	return err
}

// FreeBytes returns how much a folder has room for.
func FreeBytes(dir string) (int64, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return 0, fmt.Errorf("look at the space in %s: %w", dir, err)
	}
	return int64(fs.Bavail) * fs.Bsize, nil
}

// cacheRemedy is for what is pulled or unpacked on the way.
const cacheRemedy = "name another folder, as --cache DIR or in the variable TMPDIR"

// wrapNoSpace says what to do about a folder that became full on the way.
func wrapNoSpace(err error) error {
	if errors.Is(err, unix.ENOSPC) {
		return &NoSpaceError{err, cacheRemedy}
	}
	return err
}

// TempDir is where whole images lie for a moment. /tmp is memory on many systems, and too small for them.
func TempDir() string {
	const disk = "/var/tmp"
	if _, err := os.Stat(disk); err != nil || os.Getenv("TMPDIR") != "" {
		return os.TempDir()
	}
	return disk
}
