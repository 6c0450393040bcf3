package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

// notOverlayfs stands for a lab's directory. A temporary directory is on overlayfs in a container.
const notOverlayfs = "/proc"

// newStockKernel returns a kernel with 4 GiB of memory and without br_netfilter, which its modprobe can load.
func newStockKernel(t *testing.T) (hostKernel, *strings.Builder) {
	t.Helper()
	root := t.TempDir()
	for name, content := range map[string]string{
		"proc/meminfo":                           "MemAvailable: 4194304 kB\n",
		"proc/sys/fs/inotify/max_user_instances": "128\n",
		"proc/sys/fs/inotify/max_user_watches":   "1000000\n",
		"proc/sys/net/core":                      "",
		"sys/module/overlay":                     "",
		"modprobe":                               "#!/bin/sh\n[ $1 = br_netfilter ] && : >\"${0%/*}/proc/sys/net/bridge\"\n",
	} {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(content), 0o755))
	}
	t.Setenv("PATH", root)
	out := new(strings.Builder)
	return hostKernel{root: root, out: out}, out
}

func TestHostKernel_LoadsModulesAndNeverLowersLimits(t *testing.T) {
	kernel, out := newStockKernel(t)
	kernel.prepare(t.Context())
	require.NoError(t, kernel.checkK3s(notOverlayfs, 1))
	for name, want := range map[string]string{"max_user_instances": "8192", "max_user_watches": "1000000\n"} {
		got, err := os.ReadFile(kernel.root + "/proc/sys/fs/inotify/" + name)
		require.NoError(t, err)
		require.Equal(t, want, string(got))
	}
	require.Regexp(t, `^.*br_netfilter.*\n.*max_user_instances.*\n$`, out.String(), "one line for each change")

	out.Reset()
	kernel.prepare(t.Context())
	require.Empty(t, out.String())
}

func TestHostKernel_RefusesK3sWithoutModule(t *testing.T) {
	kernel, out := newStockKernel(t)
	require.NoError(t, os.Remove(kernel.root+"/modprobe"))
	kernel.prepare(t.Context())
	require.Regexp(t, "warning: .*br_netfilter", out.String())
	require.ErrorIs(t, kernel.checkK3s(notOverlayfs, 1), errNoPods)
}

func TestHostKernel_WarnsOfLowMemory(t *testing.T) {
	kernel, out := newStockKernel(t)
	kernel.prepare(t.Context())
	require.NoError(t, kernel.checkK3s(notOverlayfs, 2))
	require.NotContains(t, out.String(), "warning")
	require.NoError(t, kernel.checkK3s(notOverlayfs, 4))
	require.Regexp(t, "warning: .*memory", out.String())
}

func TestHostKernel_RefusesK3sOnOverlayfs(t *testing.T) {
	systemtest.Needs(t, "root")
	kernel, _ := newStockKernel(t)
	kernel.prepare(t.Context())
	dir := t.TempDir()
	require.NoError(t, mount("overlay", dir, "overlay", unix.MS_RDONLY, "lowerdir="+t.TempDir()+":"+t.TempDir()))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	require.ErrorIs(t, kernel.checkK3s(dir, 1), errNoPods)
}
