package pods

import (
	"net"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRemoveShimState_KeepsDockerSockets(t *testing.T) {
	root, err := os.MkdirTemp("", "") // a socket path is limited to 108 bytes
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(root)) })
	write(t, root+shimStateDir+"/1234/state.json", "")
	require.NoError(t, os.MkdirAll(root+"/run/containerd/s", 0o700))
	require.NoError(t, os.MkdirAll(root+"/run/netns", 0o755))
	listen := func(name string) *net.UnixListener {
		l, err := net.ListenUnix("unix", &net.UnixAddr{Name: root + "/run/containerd/s/" + name})
		require.NoError(t, err)
		l.SetUnlinkOnClose(false)
		return l
	}
	require.NoError(t, listen("pods").Close())
	docker := listen("docker")
	require.NoError(t, removeShimState(root))
	require.NoDirExists(t, root+"/run/containerd/runc")
	require.NoDirExists(t, root+"/run/netns")
	require.NoFileExists(t, root+"/run/containerd/s/pods")
	require.FileExists(t, root+"/run/containerd/s/docker")
	require.NoError(t, docker.Close())
	for range 2 {
		require.NoError(t, removeShimState(root))
		require.NoDirExists(t, root+"/run/containerd")
	}
}
