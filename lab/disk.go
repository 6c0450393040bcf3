package lab

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/upgrade"
	initramfs "github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/grub"
)

// diskFile is the disk with a node's A/B slots, in the node's directory. The file of that name in the lab's directory
// is the template. A lab without an image has no disks.
const diskFile = "disk.img"

// makeDisk builds the template for the nodes' disks, in the same way as for a real machine.
func (l *Lab) makeDisk(ctx context.Context, s *state) error {
	// The disk is built with preallocated space, so make a sparse copy to release that space.
	full := filepath.Join(l.dir, "nodes")
	if err := os.MkdirAll(full, 0o755); err != nil {
		return err
	}
	var result deploy.Result
	// Use a private mount namespace. A node that started meanwhile would inherit the mounts and prevent them from being
	// flushed.
	err := onThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("create a mount namespace: %w", err)
		}
		if err := mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		result, err = deploy.Disk(ctx, deploy.DiskOptions{
			Image: l.opts.Image, Out: filepath.Join(full, diskFile), Firmware: deploy.FirmwareUEFI,
		})
		return err
	})
	if err == nil {
		err = copyDisk(ctx, full, l.dir)
	}
	if err == nil {
		err = os.Remove(filepath.Join(full, diskFile))
	}
	if err != nil {
		return err
	}
	s.Image = result.Identity.ID
	return s.save(l.dir)
}

// detachStaleLoops detaches loop devices left by a command that was killed while it built the disk.
func (l *Lab) detachStaleLoops(ctx context.Context) error {
	partial := filepath.Join(l.dir, "nodes", diskFile+".partial")
	if !exists(filepath.Dir(partial), filepath.Base(partial)) {
		return nil
	}
	devices, err := process.Output(ctx, "losetup", "--noheadings", "--output", "NAME", "--associated", partial)
	for device := range strings.FieldsSeq(devices) {
		err = errors.Join(err, process.Run(ctx, "losetup", "--detach", device))
	}
	return err
}

// provisionDisk creates the disk of a new node. The image is already marked good, as if it had passed its health check.
func (l *Lab) provisionDisk(ctx context.Context, s *state, n *node) error {
	if s.Image == "" {
		return nil
	}
	if err := copyDisk(ctx, l.dir, l.NodeDir(n.Name)); err != nil {
		return fmt.Errorf("create the disk of %s: %w", n.Name, err)
	}
	return grub.CreateEnv(filepath.Join(l.NodeDir(n.Name), "oem", grubEnv), grub.Env{Good: []string{s.Image}})
}

const grubEnv = "grubenv" // in /oem

// copyDisk makes a sparse copy of the disk from one directory to another.
func copyDisk(ctx context.Context, from, to string) error {
	if !exists(from, diskFile) {
		return nil
	}
	return process.Run(ctx, "cp", "--sparse=always", "--reflink=auto", filepath.Join(from, diskFile),
		filepath.Join(to, diskFile))
}

// bootInfo describes how a node with a disk booted.
type bootInfo struct {
	disk  *os.File // the loop device, open while the node is powered on
	image string   // image ID
	slot  string
	// isReset is set if the node has booted the recovery slot for a reset.
	isReset bool
}

// isOnTrial reports whether the image has yet to pass its health check.
func (b *bootInfo) isOnTrial() bool {
	if b == nil || b.slot == upgrade.Recovery {
		return false
	}
	env, err := grub.ReadEnv(filepath.Join("/oem", grubEnv))
	return err == nil && !slices.Contains(env.Good, b.image)
}

const (
	// stateMount is where muster-init mounts the file system that holds the slot.
	stateMount = "/run/initramfs/cos-state"
	// slotMount is where the slot is mounted during boot. It is otherwise unused in a node.
	slotMount = "/mnt"
)

// setUpBinaries installs the node's binaries. A node with a disk boots from it first.
func setUpBinaries(task *nodeTask, root string) (err error) {
	if !exists(task.Dir, diskFile) {
		return installBinaries(task, root)
	}
	// Package upgrade looks this process up in /proc by its PID in the node, so it needs the node's /proc.
	if err := bind(root+"/proc", "/proc", false); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), diskBusyTimeout)
	defer cancel()
	if task.boot, err = bootDisk(ctx, task, root); err != nil {
		return fmt.Errorf("boot from the disk: %w", err)
	}
	if task.boot.isReset && diskcrypt.IsEraseRequested(filepath.Join(task.Dir, "oem")) {
		return cmp.Or(eraseNodeDir(task.Dir), errErased)
	}
	if err := os.RemoveAll(root + filepath.Dir(adminKubeconfig)); err != nil { // it does not persist with an OS image
		return err
	}
	if err := installBinaries(task, root); err != nil {
		return err
	}
	// The mount would keep the slot file busy, and prevent an upgrade from remounting its file system read-only.
	return unix.Unmount(root+slotMount, unix.MNT_DETACH)
}

// errErased ends a boot, which leaves the node powered off.
var errErased = errors.New("the node has erased itself and powered off")

// eraseNodeDir does the recovery system's part of `muster os reset --erase`.
func eraseNodeDir(dir string) error {
	for _, d := range persistentDirs {
		path := filepath.Join(dir, d.name)
		if err := errors.Join(emptyDir(path), initramfs.SyncFS(path)); err != nil {
			return fmt.Errorf("erase %s: %w", d.target, err)
		}
	}
	return makeNodeDir(dir)
}

// diskBusyTimeout bounds the wait for a disk that is in use.
const diskBusyTimeout = 20 * time.Second

// bootDisk selects a slot as the boot loader does, and writes the boot report as muster-init does. It updates the task
// to use the image's own binaries, and leaves the slot mounted on slotMount.
func bootDisk(ctx context.Context, task *nodeTask, root string) (_ *bootInfo, err error) {
	disk, err := attachDisk(ctx, filepath.Join(task.Dir, diskFile))
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, disk.Close())
		}
	}()
	partitions, err := exposePartitions(ctx, disk.Name(), root)
	if err != nil {
		return nil, err
	}
	devices, views, err := inspectSlots(partitions, root+slotMount)
	if err != nil {
		return nil, err
	}
	envPath := filepath.Join(task.Dir, "oem", grubEnv)
	var env *grub.Env
	if read, err := grub.ReadEnv(envPath); err == nil { // the boot loader also continues without it
		env = &read
	}
	chosen := grub.Choose(env, views)
	if chosen.Env != nil {
		if err := chosen.Env.Write(envPath); err != nil {
			return nil, err
		}
	}
	if chosen.Slot == "" {
		return nil, errors.New("the disk has no bootable slot")
	}
	device := devices[chosen.Slot]
	if err := os.MkdirAll(root+stateMount, 0o755); err != nil {
		return nil, err
	}
	if err := mount(device, root+stateMount, "ext4", unix.MS_RDONLY, ""); err != nil {
		return nil, err
	}
	if err := mountSlot(filepath.Join(root+stateMount, upgrade.SlotFile(chosen.Slot)), root+slotMount); err != nil {
		return nil, err
	}
	if err := exposeImageIdentity(root); err != nil {
		return nil, err
	}
	if err := exposeImageFiles(root); err != nil {
		return nil, err
	}
	for name, binary := range map[string]*string{"muster": &task.Binary, "k3s": &task.K3s} {
		path := filepath.Join(root+slotMount, "usr/bin", name)
		if exists(filepath.Dir(path), name) && !isStub(path) {
			*binary = path
		}
	}
	report, err := json.Marshal(upgrade.Boot{
		Slot: chosen.Slot, Image: chosen.ID, Reset: chosen.Reset, Problems: []string{}, StateDevice: device,
	})
	if err == nil {
		err = os.MkdirAll(root+agentDir, 0o755)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(root+agentDir, "boot.json"), report, 0o644)
	}
	return &bootInfo{disk: disk, image: chosen.ID, slot: chosen.Slot, isReset: chosen.Reset}, err
}

// attachDisk attaches the disk to a loop device with partition scanning. The kernel detaches it when the node's last
// process and mount are gone.
func attachDisk(ctx context.Context, path string) (*os.File, error) {
	// Wait for the previous boot's loop device to detach. Two devices would not see each other's pending writes.
	for {
		old, err := process.Output(ctx, "losetup", "--associated", path)
		if err != nil {
			return nil, err
		}
		if old == "" {
			break
		}
		// A command that entered the node during the reboot holds the old mounts.
		_ = unix.Kill(-1, unix.SIGKILL) // usually there is none
		if err := process.Sleep(ctx, pollInterval/10); err != nil {
			return nil, fmt.Errorf("%s is still in use: %w", path, err)
		}
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close() // the loop device holds its own reference
	// Direct I/O avoids a second copy of the data in the page cache, which a real disk would not have.
	const flags = unix.LO_FLAGS_PARTSCAN | unix.LO_FLAGS_DIRECT_IO
	disk, err := initramfs.AttachLoop(f, os.O_RDWR, unix.LoopInfo64{Flags: flags})
	if err != nil {
		return nil, fmt.Errorf("attach %s to a loop device: %w", path, err)
	}
	return disk, nil
}

// inspectSlots returns the partition of each slot and the boot loader's view of it. at is a temporary mount point.
func inspectSlots(partitions map[string]string, at string) (
	devices map[string]string, views map[string]grub.SlotView, err error,
) {
	devices, views = map[string]string{}, map[string]grub.SlotView{}
	for partition, slots := range map[string][]string{
		"state": {upgrade.Active, upgrade.Passive}, "recovery": {upgrade.Recovery},
	} {
		device := partitions[partition]
		if err := mount(device, at, "ext4", unix.MS_RDONLY, ""); err != nil {
			return nil, nil, err
		}
		for _, slot := range slots {
			devices[slot] = device
			if id, err := upgrade.ReadSlot(filepath.Join(at, upgrade.SlotFile(slot))); err == nil {
				views[slot] = grub.SlotView{ID: id.ID, Match: true} // there is no kernel to compare
			}
		}
		// The kernel releases a slot file only shortly after the slot is unmounted.
		if err := unix.Unmount(at, unix.MNT_DETACH); err != nil {
			return nil, nil, fmt.Errorf("unmount %s: %w", device, err)
		}
	}
	return devices, views, nil
}

// exposePartitions returns the partition devices by name, and creates the /dev/disk/by-label links in the node as udev
// would.
func exposePartitions(ctx context.Context, disk, root string) (map[string]string, error) {
	// Some kernels do not parse partition tables.
	if err := process.Run(ctx, "partx", "--update", disk); err != nil {
		return nil, err
	}
	table, err := process.Output(ctx, "partx", "--show", "--noheadings", "--output", "NR,NAME", disk)
	if err != nil {
		return nil, err
	}
	// Nodes share the host's /dev, so this directory is created on the host. It is the only thing that a lab can leave
	// behind.
	labels := root + "/dev/disk"
	if err := os.MkdirAll(labels, 0o755); err != nil {
		return nil, err
	}
	if err := mount("tmpfs", labels, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"); err != nil {
		return nil, err
	}
	if err := os.Mkdir(labels+"/by-label", 0o755); err != nil {
		return nil, err
	}
	partitions := map[string]string{}
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) != 2 {
			continue
		}
		partitions[f[1]] = disk + "p" + f[0]
		// A container's /dev is a copy from its start (moby/moby#27886).
		if _, err := os.Stat(partitions[f[1]]); err != nil {
			return nil, fmt.Errorf("%w; a container needs `--volume /dev:/dev`", err)
		}
		if err := os.Symlink(partitions[f[1]], labels+"/by-label/COS_"+strings.ToUpper(f[1])); err != nil {
			return nil, err
		}
	}
	return partitions, nil
}

func mountSlot(path, at string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	loop, err := initramfs.AttachLoop(f, os.O_RDONLY, unix.LoopInfo64{Flags: unix.LO_FLAGS_READ_ONLY})
	if err != nil {
		return fmt.Errorf("attach %s to a loop device: %w", path, err)
	}
	defer loop.Close() // the mount holds its own reference
	return mount(loop.Name(), at, "ext4", unix.MS_RDONLY, "")
}

// exposeImageFiles copies the slot's stages and manifests to where the agent finds them after a real boot.
func exposeImageFiles(root string) error {
	const imageMount = "/run/initramfs/image"
	return errors.Join(
		copyTree(root+slotMount+"/system/oem", root+"/system/oem"),
		copyTree(root+slotMount+upstream.ManifestsDir, root+imageMount+upstream.ManifestsDir),
	)
}

// exposeImageIdentity overlays the slot's image metadata on the node's /usr, which is the host's and read-only.
func exposeImageIdentity(root string) error {
	const lib, shown = "/usr/lib", "/run/initramfs/lib"
	inLib, err := filepath.Rel(lib, "/"+upgrade.ImageDir)
	if err != nil {
		return err
	}
	to := filepath.Join(root+shown, inLib)
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	if err := copyTree(filepath.Join(root+slotMount, upgrade.ImageDir), to); err != nil {
		return err
	}
	// Use relative paths: mount options cannot contain colons or commas, and the lab's path might.
	if err := os.Chdir(root); err != nil {
		return err
	}
	return mount("overlay", root+lib, "overlay", unix.MS_RDONLY, "lowerdir=."+shown+":."+lib)
}
