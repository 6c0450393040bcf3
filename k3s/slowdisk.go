package k3s

import (
	"io/fs"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/k3s/upstream"
)

// slowDiskRate is the write rate of the slowest disk that Muster allows for, a class 4 SD card, in bytes per second.
const slowDiskRate = 4_000_000

// rewriteTime returns how long a slow disk can take to rewrite the datastore, and the snapshot file unless that is "",
// as K3s does before it serves. It is in whole minutes, and zero for a small datastore.
func rewriteTime(root, snapshotFile string) time.Duration {
	var size int64
	for _, path := range []string{root + upstream.SQLite, root + upstream.EtcdDir + "/member/snap", snapshotFile} {
		// A missing file has size zero.
		_ = filepath.Walk(path, func(_ string, info fs.FileInfo, err error) error {
			if err == nil && info.Mode().IsRegular() {
				size += info.Size()
			}
			return nil
		})
	}
	return (time.Duration(size*upstream.StartupRewrites/slowDiskRate) * time.Second).Round(time.Minute)
}
