package systemtest

import (
	"os"
	"syscall"
	"testing"
)

// Unmount unmounts dir in every mount namespace, and removes it. Use it before a test reuses the device or its file.
//
// A namespace that another test has created meanwhile holds a copy of the mount. The copy keeps the device busy, and
// later writes a stale superblock. Removing the mount point unmounts such copies (mount_namespaces(7)).
func Unmount(t testing.TB, dir string) {
	t.Helper()
	if err := syscall.Unmount(dir, 0); err != nil {
		t.Fatalf("unmount %s: %v", dir, err)
	}
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
}
