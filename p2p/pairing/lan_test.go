package pairing

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// lanRoleEnv makes the test binary run as one of two machines on a LAN. With "wait", it waits and prints its code and
// the configuration. Any other value is the code to send with.
const lanRoleEnv = "MUSTER_TEST_PAIRING"

func runOnLAN(role string) int {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	var err error
	if role == "wait" {
		var got Request
		got, err = Wait(ctx, Options{Show: func(s Screen) {
			if s.Code != nil && len(s.Addresses) > 0 {
				fmt.Println(s.Code)
			}
		}})
		fmt.Printf("%q\n", got.Config)
	} else {
		var words Code
		if words, err = ParseCode(role); err == nil {
			_, err = Deliver(ctx, Delivery{Code: words, Config: []byte(testConfig)})
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func TestPairing_FindsMachineByMDNS(t *testing.T) {
	systemtest.Needs(t, "root")
	prefix := fmt.Sprintf("mpair%d", os.Getpid())
	ip := func(args ...string) {
		out, err := exec.Command("ip", args...).CombinedOutput()
		require.NoError(t, err, "ip %s: %s", strings.Join(args, " "), out)
	}
	for _, n := range []string{"1", "2"} {
		ip("netns", "add", prefix+n)
		t.Cleanup(func() { ip("netns", "del", prefix+n) })
	}
	ip("-n", prefix+"1", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", prefix+"2")
	for _, n := range []string{"1", "2"} {
		ip("-n", prefix+n, "addr", "add", "10.78.0."+n+"/24", "dev", "eth0")
		ip("-n", prefix+n, "link", "set", "eth0", "up")
	}
	in := func(namespace, role string) *exec.Cmd {
		cmd := exec.Command("ip", "netns", "exec", prefix+namespace, os.Args[0])
		cmd.Env = append(os.Environ(), lanRoleEnv+"="+role)
		cmd.Stderr = os.Stderr
		return cmd
	}
	machine := in("1", "wait")
	console, err := machine.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, machine.Start())
	killed := time.AfterFunc(testTimeout, func() { _ = machine.Process.Kill() })
	defer killed.Stop()
	lines := bufio.NewReader(console)
	words, err := lines.ReadString('\n')
	require.NoError(t, err)
	require.NoError(t, in("2", strings.TrimSpace(words)).Run())
	rest, err := io.ReadAll(lines)
	require.NoError(t, err)
	require.Contains(t, string(rest), fmt.Sprintf("%q", testConfig))
	require.NoError(t, machine.Wait())
}
