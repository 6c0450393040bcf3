package shell

import (
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

// serveOnce passes the first connection to the returned address to serve.
func serveOnce(t *testing.T, serve func(*net.TCPConn)) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			serve(conn.(*net.TCPConn))
		}
	}()
	t.Cleanup(func() { _ = listener.Close(); <-done })
	return listener.Addr().String()
}

func connect(t *testing.T) (Server, *ssh.Client, *ssh.Session) {
	server := Server{Identity: identitytest.FromSeed(t, 1), RunDir: t.TempDir()}
	keys, err := server.HostKeys()
	require.NoError(t, err)
	key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(keys[0]))
	require.NoError(t, err)
	address := serveOnce(t, func(conn *net.TCPConn) { _ = server.Serve(t.Context(), conn) })
	client, err := ssh.Dial("tcp", address, &ssh.ClientConfig{HostKeyCallback: ssh.FixedHostKey(key)})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	session, err := client.NewSession()
	require.NoError(t, err)
	return server, client, session
}

func TestServer_PassesStreamsAndExitStatus(t *testing.T) {
	t.Setenv("NOTIFY_SOCKET", "/run/systemd/notify")
	_, _, session := connect(t)
	var stderr strings.Builder
	session.Stdin, session.Stderr = strings.NewReader("input"), &stderr
	out, err := session.Output("cat; echo problem$NOTIFY_SOCKET >&2; exit 4")
	var exit *ssh.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, 4, exit.ExitStatus())
	require.Equal(t, "input", string(out))
	require.Equal(t, "problem\n", stderr.String())
}

func TestServer_AllocatesControllingTerminal(t *testing.T) {
	_, _, session := connect(t)
	require.NoError(t, session.RequestPty("vt100", 24, 80, nil))
	require.NoError(t, session.WindowChange(30, 100))
	out, err := session.Output("echo $TERM $(stty size </dev/tty)")
	require.NoError(t, err)
	require.Equal(t, "vt100 30 100\r\n", string(out))
}

func TestServer_HangsUpWhenConnectionEnds(t *testing.T) {
	signal.Ignore(syscall.SIGHUP) // as under nohup
	for _, hasTerminal := range []bool{false, true} {
		server, client, session := connect(t)
		if hasTerminal {
			require.NoError(t, session.RequestPty("vt100", 24, 80, nil))
		}
		out, err := session.StdoutPipe()
		require.NoError(t, err)
		marker := filepath.Join(t.TempDir(), "hung-up")
		require.NoError(t, session.Start("trap 'echo bye; >"+marker+"; exit' HUP; echo; while :; do sleep 0.1; done"))
		_, err = out.Read(make([]byte, 1))
		require.NoError(t, err)
		require.True(t, InUse(server.RunDir))

		require.NoError(t, client.Close())
		require.Eventually(t, func() bool {
			_, err := os.Stat(marker)
			return err == nil && !InUse(server.RunDir)
		}, time.Minute, time.Millisecond)
	}
}

func TestServer_ForwardsLocalPort(t *testing.T) {
	_, client, _ := connect(t)
	conn, err := client.Dial("tcp", serveOnce(t, func(conn *net.TCPConn) { _, _ = io.WriteString(conn, "hello") }))
	require.NoError(t, err)
	got, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.Equal(t, "hello", string(got))
}
