package upgrade

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

// fakeImage is an image with a few small files, which differ for each version.
type fakeImage struct {
	version string
	loader  string       // boot loader contents; empty for none
	level   string       // feature level; empty for none
	chunk   func() error // before each file; may be nil
	pulled  bool
	trees   []string // versions of the trees passed to Reuse
}

func imageID(version string) string {
	sum := sha256.Sum256([]byte(version))
	return hex.EncodeToString(sum[:])
}

func (f *fakeImage) Identity() image.Identity {
	return image.Identity{ID: imageID(f.version), Version: f.version, Platform: "linux/amd64"}
}
func (f *fakeImage) Pull(ctx context.Context) error { f.pulled = true; return ctx.Err() }
func (f *fakeImage) Reuse(trees ...image.Tree) {
	f.trees = nil
	for _, t := range trees {
		id, err := readIdentity(t.Dir)
		if _, noSums := os.Stat(filepath.Join(t.Dir, t.Sums)); err == nil && noSums == nil {
			f.trees = append(f.trees, id.Version)
		}
	}
}
func (f *fakeImage) Bytes() int64     { return 64 << 10 }
func (f *fakeImage) IsMeasured() bool { return true }
func (f *fakeImage) Sums() image.Sums { return nil }
func (f *fakeImage) Unpack(ctx context.Context, dir string, progress func(image.Progress)) error {
	names := []string{
		"boot/vmlinuz", "boot/initrd", "etc/os-release", "usr/bin/muster", "usr/lib/a", "usr/lib/b", "usr/lib/c",
		"usr/lib/d", "usr/lib/e", "usr/lib/f",
	}
	if f.loader != "" {
		for _, name := range []string{"boot.img", "core.img", "BOOTX64.EFI"} {
			names = append(names, "usr/lib/muster/grub/"+name)
		}
	}
	if f.level != "" {
		names = append(names, fileFeatures)
	}
	for i, name := range names {
		if f.chunk != nil {
			if err := f.chunk(); err != nil {
				return err
			}
		}
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		text := strings.Repeat(f.version+name, 500)
		if strings.Contains(name, "/grub/") {
			text = f.loader
		} else if name == fileFeatures {
			text = f.level
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			return err
		}
		progress(image.Progress{Step: "unpack", Done: int64(i+1) * 6 << 10, Total: f.Bytes()})
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

const testSlotSize = mib

// testDisk is a powered-off machine, with one file for each partition. With -short, each is a directory instead; see
// [simulateFileSystems].
type testDisk struct{ dir string }

// The sizes are large enough for mkfs to create a journal.
var partitions = map[string]string{"oem": "3m", "state": "6m", "recovery": "5m", "persistent": "3m"}

func (d testDisk) file(partition string) string { return filepath.Join(d.dir, partition+".disk") }

// tempDir returns a directory in memory, because the tests make thousands of copies.
func tempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "muster-upgrade-test-")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}

// newDisk returns a disk with the given good versions in the active and passive slots, and version "recovery" in
// recovery.
func newDisk(t testing.TB, active, passive string) testDisk {
	t.Helper()
	d := testDisk{tempDir(t)}
	for partition, size := range partitions {
		if testing.Short() {
			require.NoError(t, os.Mkdir(d.file(partition), 0o755))
		} else {
			runTool(t, "mkfs.ext4", "-q", "-L", "COS_"+strings.ToUpper(partition), "-b", "1024", d.file(partition), size)
		}
	}
	fill := func(partition string, fn func(dir string)) {
		at := tempDir(t)
		mountLoop(t, d.file(partition), at, 0, "", func() { fn(at) })
	}
	fill("oem", func(dir string) {
		env := grub.Env{Good: []string{imageID(active), imageID(passive)}}
		require.NoError(t, grub.CreateEnv(filepath.Join(dir, "grubenv"), env))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "90_site.yaml"), []byte("#cloud-config\n"), 0o600))
	})
	slot := func(dir, slot, version string) {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, SlotDir), 0o755))
		require.NoError(t, WriteSlot(t.Context(), &fakeImage{version: version}, filepath.Join(dir, SlotFile(slot)),
			SlotOptions{Size: testSlotSize}))
	}
	fill("state", func(dir string) {
		slot(dir, Active, active)
		slot(dir, Passive, passive)
		writeFile(t, filepath.Join(dir, grub.ConfigFile), "")
	})
	fill("recovery", func(dir string) { slot(dir, Recovery, "recovery") })
	fill("persistent", func(dir string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "data"), []byte("mine"), 0o600))
	})
	return d
}

// snapshot is the content of a disk as a power failure would leave it, without unflushed writes.
type snapshot struct {
	data map[string][]byte // by partition
	sum  [4]uint64         // hashes of data, valid within this process
}

func (d testDisk) snapshot(t testing.TB) (s snapshot) {
	t.Helper()
	s.data = map[string][]byte{}
	// The kernel may write concurrently, so read until two consecutive snapshots are equal.
	for tries := 0; ; tries++ {
		before := s.sum
		for i, partition := range []string{"oem", "state", "recovery", "persistent"} {
			data, err := os.ReadFile(d.file(partition))
			require.NoError(t, err)
			s.data[partition], s.sum[i] = data, maphash.Bytes(sumSeed, data)
		}
		if tries > 0 && s.sum == before {
			return s
		}
	}
}

var sumSeed = maphash.MakeSeed()

func (s snapshot) write(t testing.TB, dir string) testDisk {
	t.Helper()
	require.NoError(t, os.MkdirAll(dir, 0o755))
	c := testDisk{dir}
	for partition, data := range s.data {
		require.NoError(t, os.WriteFile(c.file(partition), data, 0o600))
	}
	return c
}

func (d testDisk) copyTo(t testing.TB, dir string) testDisk {
	t.Helper()
	if testing.Short() {
		for partition := range partitions {
			require.NoError(t, os.CopyFS(testDisk{dir}.file(partition), os.DirFS(d.file(partition))))
		}
		return testDisk{dir}
	}
	return d.snapshot(t).write(t, dir)
}

// bootedMachine is a running machine, with /oem mounted and boot.json written.
type bootedMachine struct {
	*Machine
	powerOff func()
}

// start boots the machine from a slot, as muster-init does.
func (d testDisk) start(t testing.TB, boot Boot) bootedMachine {
	t.Helper()
	dir, err := os.MkdirTemp(d.dir, "run-")
	require.NoError(t, err)
	m := &Machine{Run: filepath.Join(dir, "run"), Root: filepath.Join(dir, "root"), Model: "model"}
	m.slotSize = testSlotSize
	for _, made := range []string{m.Run, m.Root} {
		require.NoError(t, os.Mkdir(made, 0o755))
	}
	disconnect := d.connect(t, m, filepath.Join(dir, "oem"))
	data, err := json.Marshal(boot)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(m.Run, "boot.json"), data, 0o600))
	require.NoError(t, os.MkdirAll(filepath.Join(m.Root, ImageDir), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(m.Root, ImageDir, fileImage),
		fmt.Appendf(nil, `{"id":%q}`, boot.Image), 0o600))
	return bootedMachine{m, func() {
		disconnect()
		require.NoError(t, os.RemoveAll(dir))
	}}
}

// connect gives the machine its devices, and mounts COS_OEM.
func (d testDisk) connect(t testing.TB, m *Machine, mountPoint string) (disconnect func()) {
	t.Helper()
	if testing.Short() {
		m.OEM = d.file("oem")
		m.StateDevice, m.RecoveryDevice, m.PersistentDevice = d.file("state"), d.file("recovery"), d.file("persistent")
		return func() {}
	}
	loops := map[string]*os.File{}
	for partition := range partitions {
		loops[partition] = attach(t, d.file(partition))
	}
	m.StateDevice, m.RecoveryDevice, m.PersistentDevice = loops["state"].Name(), loops["recovery"].Name(),
		loops["persistent"].Name()
	m.OEM = mountPoint
	require.NoError(t, os.Mkdir(m.OEM, 0o755))
	require.NoError(t, unix.Mount(loops["oem"].Name(), m.OEM, "ext4", 0, ""))
	return func() {
		writeBack(t, m.OEM)
		require.NoError(t, unmount(m.OEM))
		for _, loop := range loops {
			_ = unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_CLR_FD, 0) // autoclear is the fallback
			require.NoError(t, loop.Close())
		}
	}
}

// simulateGRUB reads the file systems without replaying their journals, selects a slot and updates the environment as
// GRUB would.
func (d testDisk) simulateGRUB(t testing.TB) grub.Decision {
	t.Helper()
	views := map[string]grub.SlotView{}
	at := tempDirIn(t, d.dir)
	inspect := func(partition string, slots ...string) {
		if !testing.Short() && !hasFilesystem(t, d.file(partition)) {
			return
		}
		mountLoop(t, d.file(partition), at, unix.MS_RDONLY, "noload", func() {
			for _, slot := range slots {
				views[slot] = slotView(filepath.Join(at, SlotFile(slot)))
			}
		})
	}
	inspect("state", Active, Passive)
	inspect("recovery", Recovery)
	var env *grub.Env
	mountLoop(t, d.file("oem"), at, unix.MS_RDONLY, "noload", func() {
		if e, err := grub.ReadEnv(filepath.Join(at, "grubenv")); err == nil {
			env = &e
		}
	})
	decision := grub.Choose(env, views)
	if env != nil && decision.Env != nil {
		mountLoop(t, d.file("oem"), at, 0, "", func() {
			require.NoError(t, decision.Env.Write(filepath.Join(at, "grubenv")))
		})
	}
	return decision
}

// hasFilesystem reports whether the file has ext4's magic number.
func hasFilesystem(t testing.TB, file string) bool {
	t.Helper()
	data, err := os.ReadFile(file)
	require.NoError(t, err)
	return bytes.HasPrefix(data[1024+56:], []byte{0x53, 0xef})
}

func writeFile(t testing.TB, path, text string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}

// slotView returns GRUB's view of a slot file.
func slotView(file string) (v grub.SlotView) {
	_ = WithSlot(file, false, func(dir string) error { // errors are reflected in the view
		id, err := readIdentity(dir)
		if err != nil {
			return err
		}
		v.ID = id.ID
		want, err := os.ReadFile(filepath.Join(dir, ImageDir, fileBoot))
		if err != nil {
			return err
		}
		v.Match = true
		for _, line := range strings.Split(strings.TrimSpace(string(want)), "\n") {
			sum, err := hashFile(context.Background(), filepath.Join(dir, hashLinePath(line)))
			v.Match = v.Match && err == nil && strings.HasPrefix(line, hex.EncodeToString(sum))
		}
		return nil
	})
	return v
}

func attach(t testing.TB, file string) *os.File {
	t.Helper()
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	require.NoError(t, err)
	loop, err := boot.AttachLoop(f, os.O_RDWR, unix.LoopInfo64{})
	require.NoError(t, err)
	require.NoError(t, f.Close())
	return loop
}

func mountLoop(t testing.TB, file, at string, flags uintptr, options string, fn func()) {
	t.Helper()
	if testing.Short() {
		require.NoError(t, os.Remove(at))
		require.NoError(t, os.Symlink(file, at))
		fn()
		return
	}
	loop := attach(t, file)
	require.NoError(t, unix.Mount(loop.Name(), at, "ext4", flags, options), "mount %s", file)
	fn()
	if flags&unix.MS_RDONLY == 0 {
		writeBack(t, at)
	}
	require.NoError(t, unmount(at))
	_ = unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_CLR_FD, 0) // autoclear is the fallback
	require.NoError(t, loop.Close())
}

// writeBack flushes a file system and its journal. An unmount does not suffice while another test's namespace has a
// copy of the mount.
func writeBack(t testing.TB, at string) {
	t.Helper()
	err := retryWhileBusy(context.Background(), func() error {
		return unix.Mount("", at, "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
	})
	require.NoError(t, err)
}

func unmount(dir string) error {
	return retryWhileBusy(context.Background(), func() error { return unix.Unmount(dir, 0) })
}

func tempDirIn(t testing.TB, dir string) string {
	t.Helper()
	made, err := os.MkdirTemp(dir, "at-")
	require.NoError(t, err)
	return made
}

func runTool(t testing.TB, name string, args ...string) {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s %v: %s", name, args, out)
}

func syncFS(dir string) error { return boot.SyncFS(dir) }
