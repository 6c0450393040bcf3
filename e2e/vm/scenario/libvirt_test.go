package scenario

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/e2e/vm"
)

func TestLibvirt_CreatesAndDestroysSite(t *testing.T) { requireLibvirtSite(t, bareSystem) }

func TestLibvirt_CreatesARM64Site(t *testing.T) { requireLibvirtSite(t, armSystem) }

// requireLibvirtSite runs the checks in e2e/vm/libvirt against a private libvirt, which exits with the script.
func requireLibvirtSite(t *testing.T, s system) {
	t.Parallel()
	acquireCapacity(t, 2)
	runCommand(t, repoRoot+"/e2e/vm/prepare", "libvirt")
	muster, err := musterBinary()
	require.NoError(t, err)
	dir, err := os.MkdirTemp(workDir, "libvirt-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	text, key := withOwnerKey(t, siteConfig(t, 2, false))
	config := filepath.Join(dir, "site.yaml")
	require.NoError(t, os.WriteFile(config, []byte(text), 0o600))

	image, accelerator := s.image(t), vm.TCG
	if s.arch == smoketest.AMD64 {
		accelerator, err = vm.Probe(t.Context(), vm.ProbeKernel)
		require.NoError(t, err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute)
	defer cancel()
	script := exec.CommandContext(ctx, "unshare", "--mount", "--propagation", "slave", "--net", "--pid", "--fork",
		"--kill-child", "--mount-proc",
		repoRoot+"/e2e/vm/libvirt", muster, "ocifile:"+image.layout, "linux/"+string(s.arch), config, key, dir)
	script.Env = append(os.Environ(), "MUSTER_VM_ACCEL="+string(accelerator))
	script.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	script.WaitDelay = time.Minute
	out, err := script.CombinedOutput()
	t.Logf("%s", out)
	require.NoError(t, err)
}
