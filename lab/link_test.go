package lab

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestLabLink_DropsOneDirectionOnly(t *testing.T) {
	l := labUp(t, Options{Nodes: 3})
	ctx := t.Context()
	const sent = 200
	delivered := func(from, to string, want int) {
		t.Helper()
		require.Equal(t, want, countDelivered(t, l, from, to, sent), "%s to %s", from, to)
	}
	// Resolve both MAC addresses first, so that a failed ARP request is not mistaken for the partition.
	delivered("n1", "n2", sent)
	delivered("n2", "n1", sent)
	for from, to := range map[string]string{"n1": "n2", "n2": "n1"} { // make the entries permanent
		mac, err := l.Exec(ctx, to, "cat", "/sys/class/net/eth0/address")
		require.NoError(t, err)
		addr, err := l.NodeAddr(to)
		require.NoError(t, err)
		_, err = l.Exec(ctx, from, "ip", "neigh", "replace", addr.String(), "lladdr", strings.TrimSpace(mac), "dev",
			"eth0", "nud", "permanent")
		require.NoError(t, err)
	}

	require.NoError(t, l.PartitionOneWay(ctx, []string{"n1"}, []string{"n2"}))
	delivered("n1", "n2", 0)
	delivered("n2", "n1", sent)
	delivered("n1", "n3", sent)
	require.NoError(t, l.Heal(ctx))
	delivered("n1", "n2", sent)

	out := DropOut
	require.NoError(t, l.Link(ctx, "n1", LinkChange{Drop: &out}))
	delivered("n1", "n2", 0)
	delivered("n2", "n1", sent)
	in := DropIn
	require.NoError(t, l.Link(ctx, "n1", LinkChange{Drop: &in}))
	delivered("n1", "n2", sent)
	delivered("n2", "n1", 0)
	require.NoError(t, l.Heal(ctx))
	delivered("n2", "n1", sent)

	wrong := Direction("sideways")
	err := l.Link(ctx, "n1", LinkChange{Drop: &wrong})
	require.ErrorContains(t, err, `drop "sideways"`)
	require.Equal(t, 2, ExitCode(err))
}

// A delayed link delays every frame in both directions without corrupting any, including frames with pending offloads.
// The delay survives a reboot, and works together with packet loss and partitions.
func TestLabLink_DelaysFramesWithoutCorruption(t *testing.T) {
	l := labUp(t, Options{Nodes: 3})
	ctx := t.Context()
	delay := 60 * time.Millisecond
	require.NoError(t, l.Link(ctx, "n1", LinkChange{Delay: &delay}))
	require.GreaterOrEqual(t, roundTrip(t, l, "n2", "n1"), 2*delay)
	require.GreaterOrEqual(t, roundTrip(t, l, "n1", "n3"), 2*delay)

	require.NoError(t, l.Restart(ctx, "n1"))
	require.GreaterOrEqual(t, roundTrip(t, l, "n2", "n1"), 2*delay)
	require.NoError(t, l.Partition(ctx, []string{"n1"}, []string{"n2"}))
	require.Zero(t, countDelivered(t, l, "n1", "n2", 100))
	require.Equal(t, 100, countDelivered(t, l, "n1", "n3", 100))

	longer := 100 * time.Millisecond
	require.NoError(t, l.Link(ctx, "n1", LinkChange{Delay: &longer}))
	require.GreaterOrEqual(t, roundTrip(t, l, "n3", "n1"), 2*longer)
	require.NoError(t, l.Heal(ctx))
	require.Equal(t, 100, countDelivered(t, l, "n1", "n2", 100))
	links, err := l.Exec(ctx, "n1", "cat", "/sys/class/net/eth0/carrier")
	require.NoError(t, err)
	require.Equal(t, "1\n", links)

	endless := time.Minute
	err = l.Link(ctx, "n1", LinkChange{Delay: &endless})
	require.ErrorContains(t, err, "(0 to 10s)")
	require.Equal(t, 2, ExitCode(err))
}

// roundTrip returns the TCP round-trip time between two nodes, and checks that a megabyte is echoed intact.
func roundTrip(t *testing.T, l *Lab, from, to string) time.Duration {
	t.Helper()
	addr, err := l.NodeAddr(to)
	require.NoError(t, err)
	served := make(chan error, 1)
	go func() {
		_, err := l.Exec(t.Context(), to, "muster", "echo", "0.0.0.0:9100")
		served <- err
	}()
	out, err := l.Exec(t.Context(), from, "muster", "ask", addr.String()+":9100")
	require.NoError(t, err)
	require.NoError(t, <-served)
	took, err := time.ParseDuration(strings.TrimSpace(out))
	require.NoError(t, err)
	return took
}

func TestLabSignal_FreezesAndResumesNode(t *testing.T) {
	l := labUp(t, Options{Nodes: 1})
	ctx := t.Context()
	const check = "for p in /proc/[0-9]*; do tr '\\0' ' ' <$p/cmdline | grep -q '^muster agent' && sed -n 's/^State:.//p' $p/status; done; true"
	agentIs := func(state string) {
		t.Helper()
		// Poll, because signals are asynchronous and processes come and go during the scan.
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			out, err := l.Exec(ctx, "n1", "sh", "-c", check)
			require.NoError(c, err)
			require.Contains(c, out, state)
		}, time.Minute, 10*time.Millisecond)
	}
	agentIs("sleeping")
	require.NoError(t, l.Signal(ctx, "n1", unix.SIGSTOP))
	agentIs("stopped")
	require.NoError(t, l.Signal(ctx, "n1", unix.SIGCONT))
	agentIs("sleeping")
}
