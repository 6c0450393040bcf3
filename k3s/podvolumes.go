package k3s

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/upstream"
)

// LocalPods inspects the pods that run on this node, without the API server.
type LocalPods struct{ root string }

// containerSpec is a part of a container's config.json (opencontainers/runtime-spec). The annotations are those of
// containerd's CRI plugin.
type containerSpec struct {
	Annotations struct {
		Namespace string `json:"io.kubernetes.cri.sandbox-namespace"`
		Pod       string `json:"io.kubernetes.cri.sandbox-name"`
	}
	Mounts []containerMount
}

type containerMount struct {
	Source, Destination string
	Options             []string
}

// isWritableVolume leaves out other host paths, which are often on the read-only root file system by design.
func (m containerMount) isWritableVolume() bool {
	isVolume := strings.HasPrefix(m.Source, upstream.StorageDir+"/") ||
		strings.Contains(m.Source, "/volumes/kubernetes.io~") || strings.Contains(m.Source, "/volume-subpaths/pvc-")
	return isVolume && slices.Contains(m.Options, "rw")
}

// UnwritableVolumes returns a condition for each volume that a running container should be able to write to, but cannot.
// It looks through the container's own mounts. It writes nothing, because a database may refuse unknown files.
func (p LocalPods) UnwritableVolumes() (problems condition.List) {
	tasks, _ := filepath.Glob(p.root + upstream.ContainerdTaskDir + "/*") // fails only for a malformed pattern
	for _, task := range tasks {
		var spec containerSpec
		if durable.ReadJSON(task+"/config.json", &spec) != nil { // the container is starting, or has just exited
			continue
		}
		for _, mount := range spec.Mounts {
			if !mount.isWritableVolume() {
				continue
			}
			path := fmt.Sprintf("%s/proc/%d/root/%s", p.root, readProcInt(task+"/init.pid"), mount.Destination)
			if err := checkWritable(path); err != nil {
				pod := spec.Annotations.Namespace + "/" + spec.Annotations.Pod
				problems = append(problems, condition.VolumeNotWritable.New("pod", pod, "path", mount.Destination, "error", err))
			}
		}
	}
	return problems
}

var errVolumeDeleted = errors.New("its directory was deleted")

// checkWritable returns why no process can write to a mount point. It returns nil if it cannot tell.
func checkWritable(path string) error {
	var file unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_NLINK, &file)
	switch {
	case slices.Contains([]error{unix.EIO, unix.ESTALE, unix.ENOTCONN}, err):
		return err
	case file.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0: // an absolute link in the image, such as /var/run, leads to the host
		return nil
	case file.Attributes&unix.STATX_ATTR_IMMUTABLE != 0:
		return unix.EPERM
	case file.Nlink == 0 && isDeleted(path):
		return errVolumeDeleted
	}
	var disk unix.Statfs_t
	_ = unix.Statfs(path, &disk) // the container may have just exited
	switch {
	case disk.Flags&unix.ST_RDONLY != 0:
		return unix.EROFS
	case disk.Blocks > 0 && disk.Bavail == 0:
		return unix.ENOSPC
	}
	return nil
}

// isDeleted confirms a link count of zero, which some FUSE file systems give to every directory.
func isDeleted(dir string) bool {
	f, err := os.OpenFile(dir, unix.O_DIRECTORY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = unix.Getdents(int(f.Fd()), make([]byte, 1024))
	return errors.Is(err, unix.ENOENT)
}
