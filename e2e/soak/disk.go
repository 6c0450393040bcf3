package soak

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
)

// filesystem is an ext4 file system that the soak has created in a file. Faults reach it only through root, which is
// verified once and stays open, so that they cannot hit the host's file system whatever happens to the mount point.
type filesystem struct{ root *os.File }

// newFilesystem creates a sparse image of the given size, such as 8G, and mounts it on dir.
func newFilesystem(ctx context.Context, image, size, dir string) (*filesystem, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	if err := process.Run(ctx, "mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_journal_init", image, size); err != nil {
		return nil, err
	}
	// An interrupted mount might succeed, and nobody would unmount it.
	if err := process.Run(context.WithoutCancel(ctx), "mount", "-o", "loop,noatime,noinit_itable", image, dir); err != nil {
		return nil, fmt.Errorf("the soak needs root and loop devices: %w", err)
	}
	return openFilesystem(image, dir)
}

var errForeignFilesystem = errors.New("the soak did not create this file system")

// openFilesystem returns errForeignFilesystem unless dir is on a loop device that image backs.
func openFilesystem(image, dir string) (*filesystem, error) {
	root, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	var stat unix.Stat_t
	if err := unix.Fstat(int(root.Fd()), &stat); err != nil {
		return nil, errors.Join(err, root.Close())
	}
	device := fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(stat.Dev), unix.Minor(stat.Dev))
	if backing, err := os.ReadFile(device + "/loop/backing_file"); err != nil || string(backing) != image+"\n" {
		return nil, errors.Join(fmt.Errorf("%s: %w", dir, errForeignFilesystem), root.Close())
	}
	return &filesystem{root}, nil
}

func (f *filesystem) unmount(context.Context) error {
	return errors.Join(f.root.Close(), unix.Unmount(f.root.Name(), unix.MNT_DETACH))
}

// freeze blocks all writes. A blocked writer cannot be killed, so the file system must thaw even if the soak crashes:
// a child in its own session does that when its input closes.
func (f *filesystem) freeze() (thaw step, err error) {
	cmd := exec.Command("sh", "-c", `trap '' HUP INT PIPE TERM
		fsfreeze --freeze /proc/self/fd/3 || exit
		echo
		read -r _
		fsfreeze --unfreeze /proc/self/fd/3`)
	cmd.ExtraFiles = []*os.File{f.root}
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	if _, err := output.Read(make([]byte, 1)); err != nil {
		return nil, fmt.Errorf("freeze %s: %w", f.root.Name(), errors.Join(err, input.Close(), cmd.Wait()))
	}
	return func(context.Context) error { return errors.Join(input.Close(), cmd.Wait()) }, nil
}

// fill allocates all free space to a file without a name. Nothing is written, so the image stays sparse.
func (f *filesystem) fill() (release step, err error) {
	fd, err := unix.Openat(int(f.root.Fd()), ".", unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("fill %s: %w", f.root.Name(), err)
	}
	var size int64
	for chunk := int64(1 << 30); chunk >= 4096; {
		switch err := unix.Fallocate(fd, 0, size, chunk); {
		case err == nil:
			size += chunk
		case errors.Is(err, unix.ENOSPC):
			chunk /= 2
		case !errors.Is(err, unix.EINTR):
			return nil, fmt.Errorf("fill %s: %w", f.root.Name(), errors.Join(err, unix.Close(fd)))
		}
	}
	return func(context.Context) error { return unix.Close(fd) }, nil
}

// disk has the writable partitions of a machine.
type disk struct{ persistent, oem *filesystem }

// addDisk mounts new file systems where the lab will keep the machine's files.
func (s *soak) addDisk(ctx context.Context, machine string) error {
	persistent, err := newFilesystem(ctx, s.path(machine+"-persistent.img"), "16G", s.NodeDir(machine))
	if err != nil {
		return err
	}
	s.teardown.push(persistent.unmount)
	oem, err := newFilesystem(ctx, s.path(machine+"-oem.img"), "64M", filepath.Join(s.NodeDir(machine), "oem"))
	if err != nil {
		return err
	}
	s.teardown.push(oem.unmount)
	s.disks[machine] = disk{persistent, oem}
	return nil
}
