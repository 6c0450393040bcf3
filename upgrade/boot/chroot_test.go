package boot

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// newImage returns a machine whose image has a shell, and script at the path executable.
func newImage(t *testing.T, executable, script string) *machine {
	t.Helper()
	systemtest.Needs(t, "root")
	m := newMachine(t.TempDir(), &console{}, nil)
	root := m.path(sysroot)
	shell, err := exec.LookPath("sh")
	require.NoError(t, err)
	libraries, err := exec.Command("ldd", shell).Output()
	require.NoError(t, err)
	files := []string{}
	for _, word := range strings.Fields(string(libraries)) {
		if filepath.IsAbs(word) {
			files = append(files, word)
		}
	}
	for _, file := range files {
		copyTo(t, file, root+file)
	}
	copyTo(t, shell, root+"/bin/sh")
	require.NoError(t, os.MkdirAll(filepath.Dir(root+executable), 0o755))
	require.NoError(t, os.WriteFile(root+executable, []byte("#!/bin/sh\n"+script), 0o755))
	return m
}

func copyTo(t *testing.T, source, target string) {
	t.Helper()
	data, err := os.ReadFile(source)
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(filepath.Dir(target), 0o755))
	require.NoError(t, os.WriteFile(target, data, 0o755))
}

func TestRunStage_RunsInChroot(t *testing.T) {
	m := newImage(t, "/usr/bin/muster", `echo "$PWD $*" > /ran`)
	require.NoError(t, m.chroot.runStage("rootfs", stageTimeout))
	ran, err := os.ReadFile(m.path(sysroot) + "/ran")
	require.NoError(t, err)
	require.Equal(t, "/ config stages run rootfs\n", string(ran))
}

func TestRunStage_FailureIsNotFatal(t *testing.T) {
	m := newImage(t, "/usr/bin/muster", "echo why; exit 3")
	require.NoError(t, m.runStep(Step{Op: OpStage, Target: "initramfs", Optional: true}))
	require.Equal(t, []string{"stage: stage initramfs: run /usr/bin/muster config stages run initramfs: exit status 3"},
		m.problems)
}

func TestChrootRunner_KillsProcessGroupOnTimeout(t *testing.T) {
	m := newImage(t, "/usr/bin/muster", "read x < /fifo & read y < /fifo")
	require.NoError(t, exec.Command("mkfifo", m.path(sysroot)+"/fifo").Run())
	start := time.Now()
	_, err := m.chroot.run(200*time.Millisecond, []string{"/usr/bin/muster"})
	require.ErrorContains(t, err, "timed out after 200ms")
	require.Less(t, time.Since(start), 10*time.Second)
	_, err = m.chroot.run(0, []string{"/usr/bin/muster"})
	require.ErrorContains(t, err, "timed out after 0s", "the timeout expires before the command starts")
}

func TestFsck_InterpretsExitCodes(t *testing.T) {
	for code, fails := range map[string]bool{"0": false, "1": false, "2": false, "4": true, "8": true, "12": true} {
		m := newImage(t, "/sbin/e2fsck", "exit "+code)
		require.Equal(t, fails, m.chroot.fsck("/dev/x") != nil, code)
	}
	m := newImage(t, "/sbin/e2fsck", `[ "$1" = -p ] && exit 4; echo "$*: 2 inodes cleared"; exit 1`)
	require.ErrorContains(t, m.chroot.fsck("/dev/x"), "files may be missing: -f -y /dev/x: 2 inodes cleared")
	m = newMachine(t.TempDir(), &console{}, nil)
	require.NoError(t, m.chroot.fsck("/dev/x"), "an image without e2fsck")
}

func TestFsck_RecoversLostSuperblock(t *testing.T) {
	m := newImage(t, "/sbin/e2fsck", `[ "$1" = -p ] && exit 8; exit 1`)
	require.ErrorContains(t, m.chroot.fsck("/dev/x"), "files may be missing")
}

func TestFsck_UnrepairableDeviceStaysReadOnly(t *testing.T) {
	m := newImage(t, "/sbin/e2fsck", "exit 4")
	require.NoError(t, m.runStep(oemSteps("/dev/x")[0]))
	require.ErrorIs(t, m.execute(Step{Op: OpMount, Source: "/dev/x", Options: "rw,noatime"}), errDamaged)
	require.NotErrorIs(t, m.execute(Step{Op: OpMount, Source: "/dev/x", Options: "ro"}), errDamaged)
}

func TestRecoverPanic_ReturnsError(t *testing.T) {
	require.ErrorContains(t, recoverPanic(func() error { panic("broken") }), "panic: broken")
}

func TestVerifyImageID_RejectsMismatch(t *testing.T) {
	root := t.TempDir()
	require.ErrorContains(t, verifyImageID(root, "aa"), "read the slot's image ID")
	file := filepath.Join(root, "usr/lib/muster/image/image.json")
	require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
	require.NoError(t, os.WriteFile(file, []byte("{"), 0o644))
	require.ErrorContains(t, verifyImageID(root, "aa"), "read the slot's image ID")
	require.NoError(t, os.WriteFile(file, []byte(`{"id":"bb","version":"2"}`), 0o644))
	require.ErrorIs(t, verifyImageID(root, "aa"), errImageMismatch)
	require.NoError(t, verifyImageID(root, "bb"))
}
