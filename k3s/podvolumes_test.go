package k3s

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/upstream"
)

func TestUnwritableVolumes_LooksThroughTheContainersMounts(t *testing.T) {
	systemtest.Needs(t, "root")
	root := t.TempDir()
	task := root + upstream.ContainerdTaskDir + "/db"
	volume := root + "/volume"
	mountPoint := root + "/proc/7/root/data"
	for _, dir := range []string{task, volume, mountPoint} {
		require.NoError(t, os.MkdirAll(dir, 0o700))
	}
	require.NoError(t, os.WriteFile(task+"/init.pid", []byte("7"), 0o600))
	require.NoError(t, unix.Mount(volume, mountPoint, "", unix.MS_BIND, ""))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(mountPoint, unix.MNT_DETACH)) })
	errorsOf := func(source, option string) (all []string) {
		spec := fmt.Appendf(nil, `{"mounts": [{"source": %q, "destination": "/data", "options": [%q]}]}`, source, option)
		require.NoError(t, os.WriteFile(task+"/config.json", spec, 0o600))
		for _, problem := range (LocalPods{root}).UnwritableVolumes() {
			all = append(all, problem.Args["error"])
		}
		return all
	}
	const claim = upstream.StorageDir + "/pvc-1"
	require.Empty(t, errorsOf(claim, "rw"))

	require.NoError(t, unix.Mount("", mountPoint, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""))
	require.Equal(t, []string{unix.EROFS.Error()}, errorsOf(claim, "rw"))
	require.Empty(t, errorsOf(claim, "ro"))
	require.Empty(t, errorsOf("/usr/lib", "rw"))

	require.NoError(t, os.Remove(volume))
	require.Equal(t, []string{errVolumeDeleted.Error()}, errorsOf(claim, "rw"))
}
