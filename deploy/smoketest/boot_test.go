package smoketest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/internal/testcache"
)

// fakeQEMU replaces QEMU with a script, and returns the file to which the script writes its PID.
func fakeQEMU(t *testing.T, script string) (pid string) {
	t.Helper()
	dir := t.TempDir()
	pid = filepath.Join(dir, "pid")
	text := fmt.Sprintf("#!/bin/sh\necho $$ >%s\n%s\n", pid, script)
	require.NoError(t, os.WriteFile(filepath.Join(dir, AMD64.QEMUBinary()), []byte(text), 0o755))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	return pid
}

// transcript returns a script that prints recorded console output and keeps running.
func transcript(t *testing.T, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("testdata", name+".txt"))
	require.NoError(t, err)
	testcache.DependOn(t, path)
	return "cat " + path + "\nexec sleep 1000"
}

func bootFake(ctx context.Context, t *testing.T, m machine, o Options) (Report, error) {
	t.Helper()
	disk, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	require.NoError(t, err)
	defer disk.Close()
	if o.OnStage == nil {
		o.OnStage = func(string) {}
	}
	if o.Timeout == 0 {
		o.Timeout = time.Hour
	}
	report, _, err := m.boot(ctx, disk, o)
	return report, err
}

func requireGone(t *testing.T, pidFile string) {
	t.Helper()
	text, err := os.ReadFile(pidFile)
	if errors.Is(err, os.ErrNotExist) {
		return // killed before it wrote its PID, as on a busy host
	}
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		stat, err := os.ReadFile("/proc/" + strings.TrimSpace(string(text)) + "/stat")
		return err != nil || strings.Contains(string(stat), ") Z ") // its new parent may never reap it
	}, time.Minute, 10*time.Millisecond)
}

func TestSmokeTest_StopsMachineOnceImagePasses(t *testing.T) {
	pid := fakeQEMU(t, transcript(t, "good"))
	var steps []string
	report, err := bootFake(t.Context(), t, machine{}, Options{Standalone: true, OnStage: func(at string) { steps = append(steps, at) }})
	require.NoError(t, err)
	require.Equal(t, stageHealthy, report.GoodReason)
	require.Equal(t, []string{stageFirmware, stageLoader, stageKernel, stageInitramfs, stageSystemd}, steps[:5])
	requireGone(t, pid)
}

func TestSmokeTest_ReportsKernelPanic(t *testing.T) {
	pid := fakeQEMU(t, transcript(t, "panic"))
	report, err := bootFake(t.Context(), t, machine{}, Options{})
	var failed *FailedError
	require.ErrorAs(t, err, &failed)
	require.Contains(t, failed.Reason, "the kernel panicked: ")
	require.Contains(t, strings.Join(report.Tail, "\n"), "Kernel panic")
	requireGone(t, pid)
}

func TestSmokeTest_FailsOnReboot(t *testing.T) {
	fakeQEMU(t, "echo '[    0.000000] Linux version 6.1.0'")
	_, err := bootFake(t.Context(), t, machine{}, Options{})
	var failed *FailedError
	require.ErrorAs(t, err, &failed)
	require.Equal(t, "the VM rebooted or powered off unexpectedly; last stage: "+stageKernel, failed.Reason)
}

func TestSmokeTest_ReportsQEMUStartupError(t *testing.T) {
	fakeQEMU(t, "echo 'qemu: no room for 2 GiB' >&2; exit 1")
	_, err := bootFake(t.Context(), t, machine{}, Options{})
	require.ErrorContains(t, err, "no room for 2 GiB")
}

func TestSmokeTest_TimesOutOnHang(t *testing.T) {
	pid := fakeQEMU(t, transcript(t, "initramfs"))
	_, err := bootFake(t.Context(), t, machine{}, Options{Timeout: time.Second})
	require.ErrorIs(t, err, ErrTimeout)
	requireGone(t, pid)
}

// QEMU silently pauses a machine whose disk cannot grow (tmt#3480 hit this before the machine started).
func TestSmokeTest_ReportsFullDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	require.NoError(t, unix.Mount("muster-test", dir, "tmpfs", 0, "size=2m"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, 0)) })
	disk, err := os.Create(filepath.Join(dir, "disk"))
	require.NoError(t, err)
	defer disk.Close()
	fakeQEMU(t, "head -c 2M /dev/zero >/proc/self/fd/3; "+transcript(t, "initramfs"))
	_, _, err = machine{}.boot(t.Context(), disk, Options{Timeout: time.Hour, OnStage: func(string) {}})
	require.ErrorIs(t, err, unix.ENOSPC)
	require.ErrorContains(t, err, "TMPDIR")
}

func TestSmokeTest_StopsMachineOnInterrupt(t *testing.T) {
	pid := fakeQEMU(t, transcript(t, "initramfs"))
	ctx, interrupt := context.WithCancel(t.Context())
	_, err := bootFake(ctx, t, machine{}, Options{OnStage: func(at string) {
		if at == stageInitramfs {
			interrupt()
		}
	}})
	require.ErrorIs(t, err, context.Canceled)
	requireGone(t, pid)
}

func TestSmokeTest_DetectsBrokenKVM(t *testing.T) {
	fakeQEMU(t, "echo 'MUSTER-GRUB boot active try 1'; exec sleep 1000")
	_, err := bootFake(t.Context(), t, machine{kvm: true, kernelTimeout: 50 * time.Millisecond}, Options{})
	require.ErrorIs(t, err, errKVM)

	fakeQEMU(t, transcript(t, "initramfs"))
	_, err = bootFake(t.Context(), t, machine{kvm: true, kernelTimeout: 10 * time.Second}, Options{Timeout: time.Second})
	require.ErrorIs(t, err, ErrTimeout)

	// QEMU keeps running, but the machine is paused.
	fakeQEMU(t, "echo '[    0.000000] Linux version 6.1.0'; echo 'KVM: entry failed, hardware error 0xffffffff' >&2; exec sleep 1000")
	_, err = bootFake(t.Context(), t, machine{kvm: true, kernelTimeout: time.Hour}, Options{})
	require.ErrorIs(t, err, errKVM)
	require.ErrorContains(t, err, "entry failed")
}

func TestProbeKVM_RejectsUnusableDevice(t *testing.T) {
	require.ErrorContains(t, probeKVM("/dev/null"), "create a VM with /dev/null")
	require.EqualError(t, probeKVM(filepath.Join(t.TempDir(), "kvm")), "KVM is not available")
}

// killedChildEnv is set for the process that TestSmokeTest_KillsQEMUWithParent kills.
const killedChildEnv = "MUSTER_TEST_KILLED_TRIAL"

func TestSmokeTest_KillsQEMUWithParent(t *testing.T) {
	if os.Getenv(killedChildEnv) != "" {
		_, err := bootFake(t.Context(), t, machine{}, Options{OnStage: func(at string) {
			if at == stageInitramfs {
				self, err := os.FindProcess(os.Getpid())
				require.NoError(t, err)
				require.NoError(t, self.Kill())
			}
		}})
		t.Fatal(err)
	}
	pid := fakeQEMU(t, transcript(t, "initramfs"))
	again := exec.Command(os.Args[0], "-test.run", "^"+t.Name()+"$")
	again.Env = append(os.Environ(), killedChildEnv+"=1", "TMPDIR="+t.TempDir()) // the killed child cannot clean up its files
	require.ErrorContains(t, again.Run(), "killed")
	requireGone(t, pid)
}

func TestSmokeTest_UsesRequestedFirmware(t *testing.T) {
	fakeQEMU(t, "")
	m, err := newMachine(AMD64, deploy.FirmwareBIOS)
	require.NoError(t, err)
	require.Equal(t, deploy.FirmwareBIOS, m.firmware())
	t.Setenv("PATH", t.TempDir())
	_, err = newMachine(AMD64, deploy.FirmwareBoth)
	require.ErrorIs(t, err, ErrNoQEMU)
}

func TestSmokeTest_IsolatesMachineNetwork(t *testing.T) {
	for _, m := range []machine{{}, {kvm: true, uefi: &flash{}}} {
		args := m.args()
		nics := 0
		for i, arg := range args {
			if arg == "-nic" {
				nics++
				require.Contains(t, args[i+1], "restrict=on")
			}
			require.NotContains(t, []string{"-net", "-netdev"}, arg)
		}
		require.Equal(t, 1, nics)
	}
}
