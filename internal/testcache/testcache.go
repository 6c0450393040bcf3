// Package testcache declares test inputs that Go's test cache cannot detect.
//
// The cache reuses a package's result until the test binary changes, or a file of the module that the tests opened. It
// does not see the files that child processes read, such as scripts.
package testcache

import (
	"io/fs"
	"path/filepath"
	"testing"
)

// DependOn makes the package's tests run again when one of the files or directory trees changes. Go records file access
// only while tests are running, so a call from TestMain would have no effect. It fails the test if a path does not exist.
func DependOn(t testing.TB, paths ...string) {
	t.Helper()
	for _, path := range paths {
		// The cache records the size and modification time of the root, and of every entry of a listed directory.
		if err := filepath.WalkDir(path, func(_ string, _ fs.DirEntry, err error) error { return err }); err != nil {
			t.Fatalf("declare a test input: %v", err)
		}
	}
}
