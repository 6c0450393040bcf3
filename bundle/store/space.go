package store

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/upgrade/image"
)

const (
	// containerdGrowth estimates containerd's disk usage per byte of a layer: its own copy, and the unpacked files.
	containerdGrowth = 3
	// margin is how many bytes must remain free above the kubelet's eviction threshold.
	margin = 256 << 20
)

// spaceNeed is the disk space in bytes that a bundle adds in the store, and in K3s's directory once its pods run.
type spaceNeed struct{ store, containerd int64 }

// check returns ENOSPC if the kubelet would come close to evicting pods. dir is in the store.
func (n spaceNeed) check(dir string) error {
	var store, k3s unix.Stat_t
	isSeparate := unix.Stat(dir, &store) == nil && unix.Stat(upstream.DataDir, &k3s) == nil && store.Dev != k3s.Dev
	if isSeparate {
		return errors.Join(checkSpace(dir, n.store), checkSpace(upstream.DataDir, n.containerd))
	}
	return checkSpace(dir, n.store+n.containerd)
}

func checkSpace(dir string, need int64) error {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return fmt.Errorf("check free space in %s: %w", dir, err)
	}
	if image.FitsInReserve(dir, need) {
		return nil
	}
	return checkFree(int64(fs.Bavail)*fs.Bsize, int64(fs.Blocks)*fs.Bsize, need)
}

func checkFree(free, total, need int64) error {
	const mib = 1 << 20
	reserve := total/100*upstream.EvictionPercent + margin
	if need <= 0 || free >= need+reserve {
		return nil
	}
	return fmt.Errorf("its new images need about %d MiB when stored and unpacked, and %d MiB must remain free so that "+
		"the kubelet evicts no pods, but the disk has %d MiB free: %w", need/mib+1, reserve/mib, free/mib, unix.ENOSPC)
}
