package k3s

import (
	"cmp"
	"context"
	"io/fs"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/k3s/upstream"
)

// DiskProbeFile is the file with which the agent tests each file system that holds the node's data.
const DiskProbeFile = ".muster-probe"

// LargestVolume returns the claim, or else the directory, of the local volume that takes the most space, and its size in
// bytes. It returns "" if there is none. Once ctx is done, it uses what it has measured.
func LargestVolume(ctx context.Context, root string) (name string, size int64) {
	mounts, _ := filepath.Glob(root + upstream.LocalVolumeMounts) // the patterns are valid
	dirs, _ := filepath.Glob(root + upstream.StorageDir + "/[^.]*")
	claims := Volumes(root)
	for _, dir := range append(dirs, mounts...) {
		if used := diskUsage(ctx, dir); used > size {
			volume, _, _ := strings.Cut(filepath.Base(dir), "_")
			name = cmp.Or(claims[volume], filepath.Base(dir))
			size = used
		}
	}
	return name, size
}

func diskUsage(ctx context.Context, dir string) (size int64) {
	const blockSize = 512 // stat(2)
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var file unix.Stat_t
		if unix.Lstat(path, &file) == nil { // the application may have deleted it
			size += file.Blocks * blockSize
		}
		return ctx.Err()
	})
	return size
}
