package k3s

import (
	"net"
	"net/netip"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/upstream"
)

// This keeps the tests off the main thread. That thread never ends, and /proc/self shows its namespace to all other tests.
func init() { runtime.LockOSThread() }

func TestAPIConnections_AbortsOnlyThoseToOneAPIServer(t *testing.T) {
	systemtest.Needs(t, "root")
	runtime.LockOSThread() // never unlocked, so the thread ends with the test
	require.NoError(t, syscall.Unshare(syscall.CLONE_NEWNET))
	lo, err := netlink.LinkByName("lo")
	require.NoError(t, err)
	require.NoError(t, netlink.LinkSetUp(lo))
	connect := func(host, port string) net.Conn {
		listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp4", net.JoinHostPort(host, port))
		require.NoError(t, err)
		t.Cleanup(func() { listener.Close() })
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp4", listener.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	lost := netip.MustParseAddr("127.0.0.2")
	aborted := connect(lost.String(), upstream.APIPort)
	kept := []net.Conn{connect(lost.String(), "22"), connect("127.0.0.3", upstream.APIPort)}

	count, err := APIConnections{}.Count(lost)
	require.NoError(t, err)
	require.Equal(t, 1, count)
	require.NoError(t, APIConnections{}.Abort(lost))
	_, err = aborted.Write([]byte{0})
	require.ErrorIs(t, err, syscall.ECONNABORTED)
	for _, conn := range kept {
		_, err := conn.Write([]byte{0})
		require.NoError(t, err)
	}
}
