package pods

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// containerd's shims keep their state there whatever containerd is told, and leave it when they are killed. Docker's do so,
// too, in a namespace of their own.
const (
	shimStateDir = "/run/containerd/runc/k8s.io"
	shimSockets  = "/run/containerd/s/*"
)

// removeShimState removes what the shims of pods left, which have ended.
func removeShimState(root string) error {
	all := os.RemoveAll(root + shimStateDir)
	sockets, err := filepath.Glob(root + shimSockets)
	all = errors.Join(all, err)
	for _, path := range sockets {
		conn, err := net.Dial("unix", path)
		if err == nil {
			_ = conn.Close() // it only had to answer
		}
		if errors.Is(err, unix.ECONNREFUSED) {
			if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
				all = errors.Join(all, err)
			}
		}
	}
	for _, dir := range []string{"/run/containerd/runc", "/run/containerd/s", "/run/containerd", "/run/netns"} {
		_ = os.Remove(root + dir) // somebody else's are in it
	}
	return all
}
