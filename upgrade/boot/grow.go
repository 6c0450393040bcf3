package boot

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	blkpgResizePartition = 3
	// ext4IOCResize is EXT4_IOC_RESIZE_FS, _IOW('f', 16, __u64): the kernel grows a mounted ext4, no tool needed.
	ext4IOCResize = 0x40086610
	// growStep is the resize increment in bytes. Growing a multi-terabyte disk at once would outlast the watchdog.
	growStep = 16 << 30
)

// grow extends the partition to the end of its disk, in the partition table and in the kernel. It is idempotent.
func (m *machine) grow(device string) error {
	name := filepath.Base(device)
	number, err := ReadSysfsUint(name, "partition")
	if err != nil {
		return nil //nolint:nilerr // a whole disk has no partition table to write
	}
	parent := m.devices.disk(device)
	sectors, err := ReadSysfsUint(parent, "size")
	if err != nil {
		return err
	}
	logical, err := ReadSysfsUint(parent, "queue/logical_block_size")
	if err != nil {
		return err
	}
	f, err := os.OpenFile("/dev/"+parent, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	g, err := planGrowth(f, sectors*512, logical, int(number))
	if err != nil {
		return fmt.Errorf("partition table of %s: %w", parent, err)
	}
	if g.grown {
		m.logf("growing %s to %d MiB", name, g.size>>20)
		if err := g.write(f); err != nil {
			return fmt.Errorf("write the partition table of %s: %w", parent, err)
		}
	}
	if now, err := ReadSysfsUint(name, "size"); err == nil && now*512 >= g.size {
		return nil
	}
	if err := resizePartition(f, int32(number), g); err != nil {
		return fmt.Errorf("resize partition %s in the kernel: %w", name, err)
	}
	return nil
}

func (g growPlan) write(f *os.File) error {
	if _, err := f.WriteAt(g.backup, g.backupAt); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	if _, err := f.WriteAt(g.primary, g.primaryAt); err != nil {
		return err
	}
	return f.Sync()
}

// resizePartition updates the kernel's view with BLKPG. Rereading the table would fail while another partition is
// mounted.
func resizePartition(disk *os.File, number int32, g growPlan) error {
	part := unix.BlkpgPartition{Start: int64(g.start), Length: int64(g.size), Pno: number}
	arg := unix.BlkpgIoctlArg{
		Op: blkpgResizePartition, Datalen: int32(unsafe.Sizeof(part)), Data: (*byte)(unsafe.Pointer(&part)),
	}
	if _, _, e := unix.Syscall(unix.SYS_IOCTL, disk.Fd(), unix.BLKPG, uintptr(unsafe.Pointer(&arg))); e != 0 {
		return e
	}
	return nil
}

// resize grows the mounted file system to its device.
func (m *machine) resize(device, target string) error {
	wholeDevice := func(size uint64) uint64 { return size }
	size, err := GrowFileSystem(device, target, wholeDevice, m.watchdog.ping)
	if size > 0 {
		m.logf("grew the file system on %s to %d MiB", device, size>>20)
	}
	return err
}

// GrowFileSystem grows the ext4 file system on device, which is mounted on target, and returns its new size in bytes, or 0
// if it has not grown. usable maps the device's size to the wanted one. step is called before each increment. The kernel
// journals the change, so the power may fail at any time.
func GrowFileSystem(device, target string, usable func(size uint64) uint64, step func()) (uint64, error) {
	f, err := os.Open(device)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	s, ok := readExt(f)
	size, err := f.Seek(0, 2)
	if err != nil || !ok {
		return 0, errors.Join(err, fmt.Errorf("%s: %w", device, errFileSystem))
	}
	blocks := usable(uint64(size)) / s.blockSize
	if blocks <= s.blocks || (blocks-s.blocks)*s.blockSize < gptSlack {
		return 0, nil
	}
	dir, err := os.Open(target)
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	for now := s.blocks; now < blocks; {
		step()
		now = min(blocks, now+growStep/s.blockSize)
		if _, _, e := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), ext4IOCResize, uintptr(unsafe.Pointer(&now))); e != 0 {
			return 0, fmt.Errorf("grow the file system on %s to %d blocks: %w", device, now, e)
		}
	}
	return blocks * s.blockSize, nil
}

// ReadSysfsUint reads a numeric sysfs attribute of a block device, given by name or by path.
func ReadSysfsUint(device, attribute string) (uint64, error) {
	data, err := os.ReadFile(filepath.Join(sysBlock, filepath.Base(device), attribute))
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(strings.TrimSpace(string(data)), 10, 64)
}
