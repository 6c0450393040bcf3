package vm

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// startFakeAgent runs the agent script's command loop in a shell on the host.
func startFakeAgent(t *testing.T, conn net.Conn, noise string) {
	t.Helper()
	body := agentScript[strings.Index(agentScript, "\twhile read"):strings.Index(agentScript, "\texec 3>&-")]
	file, err := conn.(*net.UnixConn).File()
	require.NoError(t, err)
	_, err = conn.Write([]byte(noise))
	require.NoError(t, err)
	cmd := exec.Command("sh", "-c", "work="+t.TempDir()+"\n"+body)
	cmd.ExtraFiles = []*os.File{file}
	require.NoError(t, cmd.Start())
	require.NoError(t, file.Close())
	require.NoError(t, conn.Close())
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it never exits on its own
		_ = cmd.Wait()
	})
}

func connPair(t *testing.T) (client, server net.Conn) {
	t.Helper()
	l, err := net.Listen("unix", t.TempDir()+"/s")
	require.NoError(t, err)
	defer l.Close()
	server, err = net.Dial("unix", l.Addr().String())
	require.NoError(t, err)
	client, err = l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client, server
}

func TestGuest_ReturnsOutputAndExitCode(t *testing.T) {
	client, server := connPair(t)
	g := newGuest(client)
	startFakeAgent(t, server, "half an answer of the agent befo\n17 0 b2xk\n")
	out, err := g.run(t.Context(), "echo 'a  b'; echo err >&2\nprintf 'no newline'")
	require.NoError(t, err)
	require.Equal(t, "a  b\nerr\nno newline", out)

	out, err = g.run(t.Context(), "echo said; exit 7")
	var exit *ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, &ExitError{Script: "echo said; exit 7", Code: 7, Output: "said\n"}, exit)
	require.Equal(t, "said\n", out)

	out, err = g.run(t.Context(), "true")
	require.NoError(t, err)
	require.Empty(t, out)

	out, err = g.run(t.Context(), "head -c 200000 /dev/zero | tr '\\0' x")
	require.NoError(t, err)
	require.Len(t, out, 200000)
}

func TestGuest_DiscardsAbandonedResponse(t *testing.T) {
	client, server := connPair(t)
	g := newGuest(client)
	requests := bufio.NewReader(server)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		_, _ = requests.ReadString('\n')
		cancel()
	}()
	_, err := g.run(ctx, "slow")
	require.ErrorIs(t, err, context.Canceled)
	go func() {
		_, _ = requests.ReadString('\n')
		_, _ = fmt.Fprint(server, "1 0 c2xvdw==\n2 0 ZmFzdA==\n")
	}()
	out, err := g.run(t.Context(), "fast")
	require.NoError(t, err)
	require.Equal(t, "fast", out)
}

func TestGuest_CommandFailsWhenMachineStops(t *testing.T) {
	client, server := connPair(t)
	g := newGuest(client)
	go func() {
		_, _ = bufio.NewReader(server).ReadString('\n')
		_ = server.Close()
	}()
	_, err := g.run(t.Context(), "reboot")
	require.ErrorIs(t, err, ErrOff)
}

func FuzzParseResult(f *testing.F) {
	f.Add("1 0 \n")
	f.Add("12 127 bm90IGZvdW5k\n")
	f.Add("-1 x y z")
	f.Fuzz(func(t *testing.T, line string) {
		r, err := parseResult(line)
		if err != nil {
			require.Zero(t, r)
		}
	})
}
