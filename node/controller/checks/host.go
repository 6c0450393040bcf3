package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s"
)

// Usage is the size of a file system, and what unprivileged users may still use of it, as the kubelet measures it.
type Usage struct {
	Device             uint64
	Bytes, FreeBytes   uint64
	Inodes, FreeInodes uint64
}

// Host measures the machine. [Linux] implements it.
type Host interface {
	// SyncWrite writes one block in dir, as etcd does for each change, and returns how long that took to sync.
	SyncWrite(dir string) (time.Duration, error)
	// BytesWritten counts the completed writes of a block device. It fails for other devices.
	BytesWritten(device uint64) (uint64, error)
	// IsExhausted reports whether not even root has space for a new file in dir.
	IsExhausted(dir string) bool
	// Reserve keeps this many bytes allocated in dir, after a SyncWrite there. With 0 it frees them.
	Reserve(dir string, bytes int64) error
	Usage(dir string) (Usage, error)
	// LargestVolume describes the largest local volume that it finds before ctx is done.
	LargestVolume(ctx context.Context) string
	// FailingDisks returns the devices whose SMART health assessment has failed.
	FailingDisks(ctx context.Context) []string
	// Memory returns the total and the available memory in bytes, or zeros if they are unknown.
	Memory() (total, free uint64)
	// CPUTime is as in package host.
	CPUTime() (total, idle uint64)
	// KernelLog returns the kernel's ring buffer.
	KernelLog() ([]byte, error)
	Uptime() (time.Duration, error)
}

// Linux is the machine that the agent runs on.
type Linux struct{}

// Memory implements [Host].
func (Linux) Memory() (total, free uint64) { return host.Memory("/") }

// CPUTime implements [Host].
func (Linux) CPUTime() (total, idle uint64) { return host.CPUTime() }

// Uptime implements [Host].
func (Linux) Uptime() (time.Duration, error) { return host.Uptime() }

const probeSize = 4 << 10 // bytes

// SyncWrite implements [Host]. It overwrites one file, because creating another costs several blocks of the journal.
func (Linux) SyncWrite(dir string) (elapsed time.Duration, err error) {
	f, err := os.OpenFile(filepath.Join(dir, k3s.DiskProbeFile), os.O_CREATE|os.O_WRONLY|unix.O_NOFOLLOW|unix.O_DSYNC, 0o600)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	start := time.Now()
	if _, err = f.Write(make([]byte, probeSize)); err != nil {
		return 0, err
	}
	return time.Since(start), nil
}

// BytesWritten implements [Host].
func (Linux) BytesWritten(device uint64) (uint64, error) {
	return host.BytesWritten(host.BlockDevice(device))
}

// IsExhausted implements [Host]. It tries, because statfs(2) does not say how much the file system keeps for itself.
func (Linux) IsExhausted(dir string) bool {
	fd, err := unix.Open(dir, unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	if err == nil {
		defer unix.Close(fd)
		err = unix.Fallocate(fd, 0, 0, minRootBytes)
	}
	return errors.Is(err, unix.ENOSPC)
}

// Reserve implements [Host]. The blocks lie beyond the end of the probe's file, so they are never written or copied.
func (Linux) Reserve(dir string, bytes int64) error {
	fd, err := unix.Open(filepath.Join(dir, k3s.DiskProbeFile), unix.O_WRONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if bytes == 0 {
		return unix.Ftruncate(fd, probeSize)
	}
	const blockSize = 512 // stat(2)
	var file unix.Stat_t
	if err := unix.Fstat(fd, &file); err != nil || file.Blocks*blockSize >= bytes {
		return err
	}
	return unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, bytes)
}

// Usage implements [Host].
func (Linux) Usage(dir string) (Usage, error) {
	var file unix.Stat_t
	var disk unix.Statfs_t
	if err := cmp.Or(unix.Stat(dir, &file), unix.Statfs(dir, &disk)); err != nil {
		return Usage{}, fmt.Errorf("measure the file system of %s: %w", dir, err)
	}
	size := uint64(disk.Bsize)
	return Usage{
		Device: file.Dev, Bytes: disk.Blocks * size, FreeBytes: disk.Bavail * size, Inodes: disk.Files, FreeInodes: disk.Ffree,
	}, nil
}

// LargestVolume implements [Host].
func (Linux) LargestVolume(ctx context.Context) string {
	name, size := k3s.LargestVolume(ctx, "")
	if name == "" {
		return "none"
	}
	return fmt.Sprintf("%s (%d MiB)", name, size>>20)
}

// FailingDisks implements [Host]. It finds none without smartctl, or on disks without SMART, such as eMMC.
func (Linux) FailingDisks(ctx context.Context) (failing []string) {
	const diskFailing = 1 << 3 // in the exit status; smartctl(8)
	scan, _ := process.Output(ctx, "smartctl", "--scan")
	for line := range strings.Lines(scan) {
		device, _, _ := strings.Cut(line, " ")
		if !strings.HasPrefix(device, "/dev/") {
			continue
		}
		_, err := process.Output(ctx, "smartctl", "--health", "--nocheck=standby", device)
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() && exit.ExitCode()&diskFailing != 0 {
			failing = append(failing, device)
		}
	}
	return failing
}

// KernelLog implements [Host].
func (Linux) KernelLog() ([]byte, error) {
	const readAll, size = 3, 10 // syslog(2)
	n, err := unix.Klogctl(size, nil)
	if err != nil {
		return nil, fmt.Errorf("read the kernel log: %w", err)
	}
	log := make([]byte, n)
	if n, err = unix.Klogctl(readAll, log); err != nil {
		return nil, fmt.Errorf("read the kernel log: %w", err)
	}
	return log[:n], nil
}
