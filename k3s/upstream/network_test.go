package upstream

import (
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDial_FallsBackToTheOtherLoopbackAddress(t *testing.T) {
	const fallback = "127.0.0.2" // instead of ::1, which not every test machine has
	listener, err := net.Listen("tcp", fallback+":0")
	require.NoError(t, err)
	_, port, err := net.SplitHostPort(listener.Addr().String())
	require.NoError(t, err)
	conn, err := dial(t.Context(), "tcp", "127.0.0.1:"+port, fallback)
	require.NoError(t, err)
	require.NoError(t, conn.Close())

	_, err = dial(t.Context(), "tcp", "127.0.0.3:"+port, fallback)
	require.ErrorIs(t, err, syscall.ECONNREFUSED, "other addresses have no fallback")
	require.NoError(t, listener.Close())
	_, err = dial(t.Context(), "tcp", "127.0.0.1:"+port, fallback)
	require.ErrorContains(t, err, "127.0.0.1")
}
