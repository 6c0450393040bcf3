package boot

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

// initramfs is a directory that simulates the root of an initramfs, with an image, in a private mount namespace.
type initramfs struct {
	t       *testing.T
	machine *machine
	devices map[string]string
	secrets bool   // COS_OEM has an encrypted directory
	state   string // the source directory of COS_STATE
}

// inNamespace runs test in a new mount namespace, on a thread that is discarded afterwards.
func inNamespace(t *testing.T, test func()) {
	t.Helper()
	systemtest.Needs(t, "root")
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		require.NoError(t, unix.Unshare(unix.CLONE_NEWNS|unix.CLONE_FS))
		require.NoError(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
		test()
	}()
	<-done
}

func newInitramfs(t *testing.T) *initramfs {
	t.Helper()
	root := t.TempDir()
	for _, m := range append([]string{sysroot, stateMount}, kernelMounts...) {
		require.NoError(t, os.MkdirAll(root+m, 0o755))
	}
	require.NoError(t, mount("proc", root+"/proc", "proc", ""))
	require.NoError(t, bind("/sys", root+"/sys"))
	require.NoError(t, bind("/dev", root+"/dev"))
	require.NoError(t, mount("tmpfs", root+"/run", "tmpfs", "mode=0755"))

	image, state := t.TempDir(), t.TempDir()
	for _, dir := range []string{
		"proc", "sys", "dev", "run", "tmp", "oem", "usr/local", "usr/lib/systemd", "etc/ssh", "var/log", "var/lib",
		"srv", "home", "root", "opt",
	} {
		require.NoError(t, os.MkdirAll(filepath.Join(image, dir), 0o755))
	}
	require.NoError(t, os.WriteFile(image+"/etc/ssh/sshd_config", []byte("of the image"), 0o600))
	require.NoError(t, os.WriteFile(image+"/usr/lib/systemd/systemd", []byte("\x7fELF"), 0o755))
	require.NoError(t, os.Mkdir(state+"/cOS", 0o755))
	runCommand(t, "mkfs.ext4", "-q", "-O", "^has_journal", "-m", "0", "-d", image, state+"/cOS/active.img", "8M")
	i := &initramfs{t: t, machine: newMachine(root, &console{}, nil), devices: map[string]string{
		labelState: loopDevice(t, labelState, "-d", state), labelOEM: loopDevice(t, labelOEM),
		labelPersistent: loopDevice(t, labelPersistent),
	}, state: state}
	i.setMuster("")
	return i
}

// setMuster replaces the image's muster with these cases of a shell's `case "$*"`. By default, it encrypts nothing.
func (i *initramfs) setMuster(cases string) {
	chroot := i.machine.chroot
	chroot.root, chroot.muster = "/", filepath.Join(i.t.TempDir(), "muster")
	script := "#!/bin/sh\ncd " + i.path("/") + "\ncase \"$*\" in\n" + cases + "\n*'disk open'*) exit 4 ;;\nesac\n"
	require.NoError(i.t, os.WriteFile(chroot.muster, []byte(script), 0o755))
}

func loopDevice(t *testing.T, label string, args ...string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), label)
	runCommand(t, "mkfs.ext4", append(append([]string{"-q", "-L", label}, args...), file, "24M")...)
	loop := runCommand(t, "losetup", "-f", "--show", file)
	t.Cleanup(func() { runCommand(t, "losetup", "-d", loop) })
	return loop
}

func (i *initramfs) path(p string) string { return i.machine.prefix + p }

func (i *initramfs) read(p string) string {
	i.t.Helper()
	data, err := os.ReadFile(i.path(p))
	require.NoError(i.t, err)
	return string(data)
}

func (i *initramfs) boot(slot string, layout ...[]byte) error {
	i.t.Helper()
	return i.runPlan("root=LABEL=COS_STATE cos-img/filename=/cOS/active.img muster.slot="+slot, layout...)
}

// runPlan executes every step of a plan.
func (i *initramfs) runPlan(commandLine string, layout ...[]byte) error {
	i.t.Helper()
	c, err := ParseCommandLine(commandLine)
	require.NoError(i.t, err)
	for n, text := range layout {
		require.NoError(i.t, writeFile(i.path("/run/cos/"+LayoutFiles[n]), text))
	}
	return i.machine.runPlan(c, Input{CommandLine: commandLine, Devices: i.devices, Secrets: i.secrets})
}

func (i *initramfs) report() Report {
	i.t.Helper()
	var r Report
	require.NoError(i.t, json.Unmarshal([]byte(i.read("/run/muster/boot.json")), &r))
	return r
}

func TestBoot_AssemblesRoot(t *testing.T) {
	inNamespace(t, func() {
		i := newInitramfs(t)
		require.NoError(t, i.boot(SlotActive, nil, nil, []byte("CUSTOM_BIND_MOUNTS=/var/lib/mine")))
		require.Empty(t, i.report().Problems)

		require.ErrorIs(t, os.WriteFile(i.path("/sysroot/usr/x"), nil, 0o644), unix.EROFS)
		for _, p := range []string{
			"/etc/x", "/var/x", "/srv/x", "/usr/local/x", "/oem/x", "/home/x", "/var/lib/mine/x", "/tmp/x", "/run/x",
		} {
			require.NoError(t, os.WriteFile(i.path(sysroot+p), []byte("x"), 0o644), p)
		}
		require.Equal(t, "of the image", i.read("/sysroot/etc/ssh/sshd_config"))
		require.Equal(t, "1\n", i.read("/sysroot/run/cos/active_mode"))
		require.FileExists(t, i.path("/run/initramfs/cos-state/cOS/active.img"))
		require.Equal(t, "x", i.read("/sysroot/usr/local/.state/home.bind/x"))
		require.Contains(t, i.read("/run/mount/utab"),
			"SRC="+i.devices[labelPersistent]+" TARGET=/var/lib/mine ROOT=/.state/var-lib-mine.bind OPTS=")
		name, err := i.machine.findInit("")
		require.NoError(t, err)
		require.Equal(t, "/usr/lib/systemd/systemd", name)
	})
}

func TestBoot_PersistsOnlyState(t *testing.T) {
	const persistent, ephemeral, readOnly = "persistent", "ephemeral", "read-only"
	for layout, want := range map[string]map[string]string{
		"": {
			"/etc/ssh": ephemeral, "/etc/rancher": ephemeral, "/etc/rancher/node": persistent, "/opt": readOnly,
			"/opt/cni": persistent, "/opt/containerd": persistent, "/opt/local-path-provisioner": persistent,
		},
		"CUSTOM_BIND_MOUNTS=/opt/app,/etc/ssh": {"/opt": readOnly, "/opt/app": persistent, "/etc/ssh": persistent},
		"CUSTOM_BIND_MOUNTS=/opt":              {"/opt": persistent, "/opt/cni": persistent},
		"CUSTOM_EPHEMERAL_MOUNTS=/opt":         {"/opt": ephemeral, "/opt/cni": persistent},
		"CUSTOM_EPHEMERAL_MOUNTS=/opt/app":     {"/opt": readOnly, "/opt/app": ephemeral},
	} {
		inNamespace(t, func() {
			i := newInitramfs(t)
			require.NoError(t, i.boot(SlotActive, []byte(layout)))
			require.Empty(t, i.report().Problems)
			require.NoError(t, i.machine.persist(sysroot, []string{"/opt/late"}))
			want["/opt/late"] = persistent
			found := map[string]string{}
			for dir := range want {
				file := i.path(sysroot + dir + "/x")
				switch err := os.WriteFile(file, nil, 0o644); {
				case errors.Is(err, unix.EROFS):
					found[dir] = readOnly
				case isSameFile(file, i.path(sysroot+pathState+"/"+bindName(dir)+"/x")):
					found[dir] = persistent
				case err == nil:
					found[dir] = ephemeral
				}
			}
			require.Equal(t, want, found, layout)
			require.NoError(t, os.Remove(i.path("/sysroot/etc/ssh/sshd_config")))
			require.Equal(t, "of the image", i.read(imageMount+"/etc/ssh/sshd_config"))
		})
	}
}

func TestBoot_ContinuesAfterFailedMount(t *testing.T) {
	inNamespace(t, func() {
		i := newInitramfs(t)
		for _, label := range []string{labelOEM, labelPersistent} {
			f, err := os.OpenFile(i.devices[label], os.O_WRONLY, 0)
			require.NoError(t, err)
			_, err = f.WriteAt(make([]byte, 24<<20), 0) // with the backup superblocks
			require.NoError(t, err)
			require.NoError(t, f.Close())
		}
		require.NoError(t, i.boot(SlotActive))
		require.FileExists(t, i.path("/run/muster/no-persistent"))
		problems := strings.Join(i.report().Problems, "\n")
		require.Contains(t, problems, "on "+i.path("/sysroot/oem"))
		require.Contains(t, i.read(noPersistentMarker), i.devices[labelPersistent])
		for _, p := range []string{"/usr/local/x", "/oem/x", "/var/log/x"} {
			require.NoError(t, os.WriteFile(i.path(sysroot+p), []byte("x"), 0o644), p)
		}
	})
}

func TestBoot_LeavesNewPartitionUnusedAfterFailure(t *testing.T) {
	const once = "[ -e tried ] || { touch tried; exit 1; }"
	for name, test := range map[string]struct{ muster, reason string }{
		"the stage fails once":       {muster: "*rootfs) " + once + " ;;"},
		"the stage is killed":        {muster: "*rootfs) kill -9 $$ ;;", reason: "stage rootfs"},
		"an error outside its steps": {muster: "*rootfs) mkdir -p run/muster; touch ." + layoutMarker + "; exit 2 ;;"},
		"the unlocker fails once":    {muster: "*open*) " + once + "; exit 4 ;;"},
		"encryption is impossible":   {muster: "*open*) echo no such cipher >&2; exit 1 ;;", reason: "no such cipher"},
	} {
		t.Run(name, func(t *testing.T) {
			inNamespace(t, func() {
				i := newInitramfs(t)
				i.setMuster(test.muster)
				require.NoError(t, i.boot(SlotActive, []byte("PERSISTENT_STATE_PATHS=/home")))
				if test.reason == "" {
					require.NoFileExists(t, i.path(noPersistentMarker))
					require.Equal(t, Used, ProbeContent(i.devices[labelPersistent]))
					return
				}
				require.Contains(t, i.read(noPersistentMarker), test.reason)
				require.Equal(t, Unused, ProbeContent(i.devices[labelPersistent]))
			})
		})
	}
}

func TestBoot_AcceptsNoDataThatWouldNotPersist(t *testing.T) {
	inNamespace(t, func() {
		i, data := newInitramfs(t), t.TempDir()
		for _, damaged := range []string{"/var/lib/mine", "/var/lib/rancher"} {
			require.NoError(t, writeFile(data+"/.state/"+bindName(damaged), []byte("not a directory")))
		}
		i.devices[labelPersistent], i.devices["DATA"] = loopDevice(t, labelPersistent, "-d", data), ""
		require.NoError(t, i.boot(SlotActive, []byte("PERSISTENT_STATE_PATHS=/var/lib/mine\nVOLUMES=LABEL=DATA:/srv/data")))
		for _, p := range []string{"/var/lib/mine/x", "/srv/data/x"} {
			require.ErrorIs(t, os.WriteFile(i.path(sysroot+p), nil, 0o644), unix.EROFS, p)
		}
		require.Contains(t, i.read(noPersistentMarker), "/var/lib/rancher")

		for range 2 { // the agent restarts
			i.machine.problems = nil
			require.NoError(t, i.machine.persist(sysroot, []string{"/srv/late", "/var/lib"}))
			require.Len(t, i.machine.problems, 1, "/var/lib would hide other mounts")
		}
		require.NoError(t, os.WriteFile(i.path(sysroot+"/srv/late/x"), nil, 0o644))
		require.NoError(t, unix.Unmount(i.path(sysroot+"/srv/late"), unix.MNT_DETACH))
		require.NoFileExists(t, i.path(sysroot+"/srv/late/x"), "it was mounted once")
		require.FileExists(t, i.path(sysroot+pathState+"/srv-late.bind/x"))
	})
}

func TestBoot_RecoveryLeavesPersistentUntouched(t *testing.T) {
	inNamespace(t, func() {
		i := newInitramfs(t)
		require.NoError(t, i.boot(SlotRecovery))
		require.Empty(t, i.report().Problems)
		require.NoError(t, os.WriteFile(i.path("/sysroot/usr/local/x"), nil, 0o644))
		require.FileExists(t, i.path("/run/cos/recovery_mode"))
		require.NoFileExists(t, i.path("/run/muster/no-persistent"))
		kept := t.TempDir()
		require.NoError(t, mount(i.devices[labelPersistent], kept, "ext4", "ro"))
		entries, err := os.ReadDir(kept)
		require.NoError(t, err)
		require.Len(t, entries, 1, "only lost+found")
	})
}

func TestBoot_LiveSystemTouchesNoDisk(t *testing.T) {
	withNetwork(t, func(server string, nic NIC) {
		i := newInitramfs(t)
		serve(t, server, http.FileServer(http.Dir(i.state)))
		require.NoError(t, i.runPlan("root=http://"+server+"/cOS/active.img muster.slot=live BOOTIF=01-"+
			strings.ReplaceAll(nic.MAC, ":", "-")+" ip="+nic.Address.Addr().String()+":::255.255.255.0",
			[]byte("VOLUMES=LABEL=COS_STATE:/srv/disk")))
		require.Empty(t, i.report().Problems)
		require.Equal(t, "of the image", i.read("/sysroot/etc/ssh/sshd_config"))
		for _, p := range []string{"/usr/local/x", "/oem/x", "/var/log/x"} {
			require.NoError(t, os.WriteFile(i.path(sysroot+p), []byte("x"), 0o644), p)
		}
		require.FileExists(t, i.path("/run/cos/live_mode"))
		require.FileExists(t, i.path(stateMount+liveFile), "an installer copies it to the disk")
		mounts, err := os.ReadFile("/proc/thread-self/mountinfo")
		require.NoError(t, err)
		for _, device := range i.devices {
			require.NotContains(t, string(mounts), " "+device+" ")
		}
	})
}

func TestCopyAll_CopiesMediaConfiguration(t *testing.T) {
	source, target := t.TempDir(), t.TempDir()
	require.NoError(t, CopyAll(source+"/gone", target), "installation media without a configuration")
	require.NoError(t, os.Mkdir(source+"/muster", 0o700))
	require.NoError(t, os.WriteFile(source+"/90_custom.yaml", []byte("#cloud-config\n"), 0o600))
	require.NoError(t, CopyAll(source, target))
	require.DirExists(t, target+"/muster")
	info, err := os.Stat(target + "/90_custom.yaml")
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode(), "it is secret")
}

func TestBoot_FailsOnUnreadableImage(t *testing.T) {
	inNamespace(t, func() {
		i := newInitramfs(t)
		i.devices[labelState] = i.devices[labelOEM] // a file system without the slot
		require.ErrorContains(t, i.boot(SlotActive), "loop: open the image")
	})
}

func TestMountLoop_RejectsUnknownFileSystem(t *testing.T) {
	name := filepath.Join(t.TempDir(), "active.img")
	require.NoError(t, os.WriteFile(name, make([]byte, 4096), 0o600))
	require.ErrorIs(t, mountLoop(name, t.TempDir()), errFileSystem)
}

func TestFindInit_SkipsInvalidExecutable(t *testing.T) {
	m := newMachine(t.TempDir(), &console{}, nil)
	dir := m.path(sysroot) + "/usr/lib/systemd"
	require.NoError(t, os.MkdirAll(dir, 0o755))
	require.NoError(t, os.MkdirAll(m.path(sysroot)+"/sbin", 0o755))
	require.NoError(t, os.WriteFile(dir+"/systemd", nil, 0o755))
	_, err := m.findInit("")
	require.ErrorContains(t, err, "no executable init in the image")
	require.NoError(t, os.Symlink("/lib/systemd/systemd", m.path(sysroot)+"/sbin/init"))
	name, err := m.findInit("")
	require.NoError(t, err)
	require.Equal(t, "/sbin/init", name)
	_, err = m.findInit("/bin/sh")
	require.Error(t, err)
}
