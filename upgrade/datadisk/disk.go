package datadisk

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

const (
	mib = 1 << 20
	// label is that of the file system, and of its LUKS header if it is encrypted.
	label = "MUSTER_DATA"
	// Link is the name that udev gives to a data disk.
	Link = "/dev/disk/by-label/" + label
	// minSize, in bytes, leaves out config drives, which hypervisors attach as disks.
	minSize = 1 << 30
	// samples is the number of intervals at which a disk is searched for data. Reading all of it would take hours.
	samples = 128

	// The marker of an unfinished format is markerPrefix and the UUID, padded with zeros, in the disk's last sector.
	markerPrefix = "muster is formatting this disk as "
	sectorSize   = 512
)

// disk is a whole, local disk.
type disk struct {
	path    string   // /dev/NAME
	aliases []string // in /dev/disk
	size    int64    // bytes
	isBusy  bool     // it or a partition is mounted or part of another device, as the system disk always is
	err     error    // why it cannot be read

	uuid        string // of an ext4 file system or a LUKS header on the whole disk
	unfinished  string // the UUID in the marker, unless someone else has formatted the disk since
	isEncrypted bool
	mapping     string // the plaintext view of an encrypted disk, once it is open
}

// volume returns the device of the file system.
func (d disk) volume() string { return cmp.Or(d.mapping, d.path) }

func uuidOf(device string) string { return cmp.Or(boot.ExtUUID(device), boot.LUKSUUID(device)) }

func (d disk) String() string { return upgrade.StableDiskName(d.path, d.aliases) }

var (
	localName = regexp.MustCompile(`^(sd|vd|xvd|nvme|mmcblk)`)
	// remoteSCSI matches the sysfs path of a disk on iSCSI (and so Longhorn), Fibre Channel or a software target.
	remoteSCSI = regexp.MustCompile(`/(session\d|rport-|tcm_loop)`)
)

// localDisks returns the device files of the local, non-removable disks in sysBlock, which is normally /sys/block.
func localDisks(sysBlock string) (paths []string, err error) {
	entries, err := os.ReadDir(sysBlock)
	for _, entry := range entries {
		sys := filepath.Join(sysBlock, entry.Name())
		if isLocal(sys) && upgrade.IsWritableDisk(sys) && !upgrade.IsRemovable(sys) {
			paths = append(paths, "/dev/"+entry.Name())
		}
	}
	return paths, err
}

func isLocal(sys string) bool {
	// The device of an NVMe disk is its controller or, with native multipath, a subsystem that links to the controllers.
	controllers, _ := filepath.Glob(sys + "/device/nvme*") // the pattern is valid
	isOnFabric := slices.ContainsFunc(append(controllers, sys+"/device"), func(dir string) bool {
		return !slices.Contains([]string{"", "pcie"}, upgrade.SysfsAttribute(dir, "transport"))
	})
	at, err := os.Readlink(sys)
	isRemote := isOnFabric || remoteSCSI.MatchString(at)
	return err == nil && !isRemote && localName.MatchString(filepath.Base(sys))
}

// inspect examines a disk without modifying it.
func inspect(path string) disk {
	d := disk{path: path, aliases: upgrade.UdevLinks(path), uuid: uuidOf(path)}
	d.isEncrypted = boot.ProbeContent(path) == boot.Encrypted
	f, err := os.OpenFile(path, unix.O_EXCL, 0)
	if err != nil {
		d.isBusy = errors.Is(err, unix.EBUSY)
		d.err = err
		return d
	}
	defer f.Close() // read-only
	d.size, err = f.Seek(0, io.SeekEnd)
	head, tail := make([]byte, 3*sectorSize), make([]byte, sectorSize) // the third sector has ext4's signature
	_, headErr := f.ReadAt(head, 0)
	_, tailErr := f.ReadAt(tail, d.size-sectorSize)
	d.err = errors.Join(err, headErr, tailErr)
	uuid, isMarked := strings.CutPrefix(strings.TrimRight(string(tail), "\x00"), markerPrefix)
	if isMarked && (isZero(head) || d.uuid == uuid) { // until mkfs or cryptsetup writes the UUID, the head is empty
		d.unfinished = uuid
	}
	return d
}

func isZero(data []byte) bool { return bytes.Count(data, []byte{0}) == len(data) }

// isEmpty reports whether the first MiB, the last one and the samples in between hold nothing but zeros and a marker.
// It does not look for signatures, because a disk with plain dm-crypt or a database on it has none.
func (d disk) isEmpty() (bool, error) {
	if d.err != nil {
		return false, d.err
	}
	f, err := os.Open(d.path)
	if err != nil {
		return false, err
	}
	defer f.Close() // read-only
	last := d.size - mib
	if d.unfinished != "" {
		last -= sectorSize
	}
	sample := make([]byte, mib)
	for i := range int64(samples + 1) {
		if _, err := f.ReadAt(sample, last*i/samples); err != nil || !isZero(sample) {
			return false, err
		}
	}
	return true, nil
}

// mark erases the disk's signatures, and writes the marker with a new UUID, which it returns.
func (d disk) mark() (uuid string, err error) {
	random, err := os.ReadFile("/proc/sys/kernel/random/uuid")
	if err != nil {
		return "", err
	}
	uuid = strings.TrimSpace(string(random))
	data := make([]byte, mib)
	if err := d.write(data, 0); err != nil {
		return "", err
	}
	copy(data[mib-sectorSize:], markerPrefix+uuid)
	return uuid, d.write(data, d.size-mib)
}

func (d disk) write(data []byte, offset int64) error {
	flags := os.O_WRONLY
	if d.mapping == "" { // otherwise the mapping has exclusive use of the disk
		flags |= unix.O_EXCL
	}
	f, err := os.OpenFile(d.path, flags, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, offset)
	return errors.Join(err, f.Sync(), f.Close())
}

// unlock returns the mapping of an encrypted disk. It first encrypts a new one.
func (d disk) unlock(ctx context.Context, luks encryption, isNew bool) (mapping string, err error) {
	if isNew {
		// cryptsetup would begin by erasing only the signature of an interrupted attempt. After another power failure,
		// the rest of that header would look like someone else's data.
		if err := d.write(make([]byte, mib), 0); err != nil {
			return "", err
		}
		if err := luks.Format(ctx, d.path, label, d.unfinished); err != nil {
			return "", err
		}
	}
	return luks.Open(ctx, d.path)
}

// format creates the file system that the marker announces, with a copy of the directory from, and then removes the
// marker. scratch is a temporary mount point.
func (d disk) format(ctx context.Context, from, scratch string) error {
	size := d.size - mib // mkfs must not reach the marker
	if d.mapping != "" {
		size -= diskcrypt.HeaderSize
	}
	err := process.Run(ctx, "mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0", "-L", label, "-U", d.unfinished,
		d.volume(), fmt.Sprintf("%dm", size/mib))
	if err != nil {
		return err
	}
	if err := d.mount(scratch); err != nil {
		return err
	}
	err = process.Run(ctx, "cp", "-a", from+"/.", scratch)
	// Unmounting syncs too, but does not report a failed write.
	if err := errors.Join(err, process.Run(ctx, "sync", "-f", scratch), unmount(scratch)); err != nil {
		return err
	}
	return d.write(make([]byte, sectorSize), d.size-sectorSize)
}

// check repairs what is safe to repair without an admin.
func (d disk) check(ctx context.Context) error {
	err := process.Run(ctx, "e2fsck", "-p", d.volume())
	const corrected = 1 // e2fsck(8)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == corrected {
		return nil
	}
	return err
}

func (d disk) mount(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.NewSyscallError("mount", unix.Mount(d.volume(), dir, "ext4", 0, "errors=remount-ro"))
}
