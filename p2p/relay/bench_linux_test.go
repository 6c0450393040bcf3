package relay_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/witness"
)

// BenchmarkFleet connects 1,000 hosts to `muster relay`, and takes four minutes. It counts all loopback traffic, so run
// it in its own network namespace; see docs/reference/benchmarks.md.
func BenchmarkFleet(b *testing.B) {
	const machines, idlePeriod = 1000, 110 * time.Second // two pings
	binary, dir := os.Getenv("MUSTER_BIN"), b.TempDir()
	if binary == "" {
		b.Skip("MUSTER_BIN is not set")
	}
	installation := relaytest.Installation(b, "127.0.0.1:8443")
	keys := make([]*identity.Identity, machines)
	for i := range keys {
		keys[i] = newKey(b)
		installation.Roster.Sites = append(installation.Roster.Sites, siteOf(newToken(b), keys[i].ID()))
	}
	start := func() (*exec.Cmd, witness.Spec) {
		cmd := exec.Command(binary, "relay", "--state-dir", dir, "--listen", installation.Address, "--installation=-", "-o", "json")
		cmd.Stdin = strings.NewReader(relaytest.Export(b, installation))
		stdout, err := cmd.StdoutPipe()
		require.NoError(b, err)
		require.NoError(b, cmd.Start())
		b.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
		var out struct{ Relay string }
		require.NoError(b, json.NewDecoder(stdout).Decode(&out))
		spec, err := witness.ParseRelaySpec(out.Relay)
		require.NoError(b, err)
		return cmd, spec
	}
	server, spec := start()
	reportMemory := func(unit string) {
		b.ReportMetric(readNumber(b, fmt.Sprintf("/proc/%d/status", server.Process.Pid), "RssAnon:")/1000, unit)
	}
	// Loopback counts each packet once, from its IP header on.
	traffic := func() float64 { return readNumber(b, "/proc/net/dev", "lo:") }
	reportMemory("empty-MB")

	user := newKey(b)
	client := relay.Client{Key: user}
	waitFor := func(n int) (listed []relay.Machine) {
		require.Eventually(b, func() bool {
			listed, _ = client.List(b.Context(), spec.String())
			return len(listed) >= n
		}, 10*time.Minute, time.Second)
		return listed
	}
	for _, key := range keys {
		l := relay.NewListener(relay.Client{Key: key}, []witness.Spec{spec}, nil)
		l.Register(relay.Registration{Callers: []peer.ID{user.ID()}, Tag: strings.Repeat("t", 32)})
		newHost(b, p2p.HostConfig{Identity: key, RelayListener: l, MembershipStatus: only(user.ID(), identity.StatusUser)}).
			Handle(echoProtocol, p2p.AccessUser, echo)
	}
	listed := waitFor(machines)
	before := traffic()
	time.Sleep(idlePeriod)
	b.ReportMetric((traffic()-before)/machines*float64(24*time.Hour/idlePeriod)/1e6, "idle-MB/machine/day")
	reportMemory("idle-MB")

	laptop := newLaptop(b, user, client)
	var calls errgroup.Group
	calls.SetLimit(32)
	before, began := traffic(), time.Now()
	for _, m := range listed {
		calls.Go(func() error {
			defer laptop.Disconnect(m.ID)
			return callAndEcho(b.Context(), laptop, m.ID, make([]byte, 1000), spec.String())
		})
	}
	require.NoError(b, calls.Wait())
	b.ReportMetric(time.Since(began).Seconds(), "call-all-s")
	b.ReportMetric((traffic()-before)/machines/1000, "both-legs-kB/call")
	reportMemory("busy-MB")

	require.NoError(b, server.Process.Kill())
	_ = server.Wait() // it was killed
	began = time.Now()
	time.Sleep(5 * time.Second) // RestartSec of the systemd unit
	server, _ = start()
	waitFor(machines * 99 / 100)
	b.ReportMetric(time.Since(began).Seconds(), "99%-back-s")
	waitFor(machines)
	b.ReportMetric(time.Since(began).Seconds(), "all-back-s")
	reportMemory("restarted-MB")
}

// readNumber returns the number that follows label in a file.
func readNumber(b *testing.B, file, label string) float64 {
	text, err := os.ReadFile(file)
	require.NoError(b, err)
	_, rest, _ := strings.Cut(string(text), label)
	n, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
	require.NoError(b, err)
	return n
}
