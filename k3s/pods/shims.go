package pods

import (
	"errors"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
)

// containerd's shims store their state here regardless of the configuration, and leave it behind when they are killed.
// Docker's shims do the same, in their own namespace.
const (
	shimStateDir = "/run/containerd/runc/k8s.io"
	shimSockets  = "/run/containerd/s/*"
)

// removeShimState removes the state of terminated pods' shims.
func removeShimState(root string) error {
	all := os.RemoveAll(root + shimStateDir)
	sockets, err := filepath.Glob(root + shimSockets)
	all = errors.Join(all, err)
	for _, path := range sockets {
		conn, err := net.Dial("unix", path)
		if err == nil {
			_ = conn.Close() // only a liveness probe
		}
		if errors.Is(err, unix.ECONNREFUSED) {
			all = errors.Join(all, durable.RemoveIfExists(path))
		}
	}
	for _, dir := range []string{"/run/containerd/runc", "/run/containerd/s", "/run/containerd", "/run/netns"} {
		_ = os.Remove(root + dir) // fails if another runtime uses it
	}
	return all
}
