package host

import (
	"path/filepath"

	"github.com/prometheus/procfs"
)

// Memory returns the total and the available memory in bytes, from proc_meminfo(5) below root. A value that cannot be
// read is zero.
func Memory(root string) (total, available uint64) {
	proc, err := procfs.NewFS(filepath.Join(root, procfs.DefaultMountPoint))
	if err != nil {
		return 0, 0
	}
	info, err := proc.Meminfo()
	if err != nil {
		return 0, 0
	}
	if info.MemTotalBytes != nil {
		total = *info.MemTotalBytes
	}
	if info.MemAvailableBytes != nil {
		available = *info.MemAvailableBytes
	}
	return total, available
}
