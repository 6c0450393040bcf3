package site

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/lab"
)

// expectedPath returns the path that two NAT types allow. A symmetric NAT has no predictable port, so only a peer that
// accepts packets from any source reaches it directly.
func expectedPath(a, b lab.NAT) string {
	open := func(n lab.NAT) bool { return n == lab.NATNone || n == lab.NATFull }
	if open(a) || open(b) || a == lab.NATRestricted && b == lab.NATRestricted {
		return "direct"
	}
	return "relay"
}

// startNATSite starts a site with n1 as its publicly reachable bootstrap peer.
func startNATSite(t *testing.T, nodes int, nat map[string]lab.NAT) *testSite {
	t.Helper()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.Bootstrap = true, nodes, []string{"/dns4/n1.lab/udp/4847/quic-v1"}
	s := startSite(t, nodes, config, withoutK3sBinary, func(o *siteOptions) { o.NAT = nat })
	s.waitReady(formTimeout)
	return s
}

func TestNAT_EveryPairGetsExpectedPath(t *testing.T) {
	t.Parallel()
	nat := map[string]lab.NAT{
		"n2": lab.NATFull, "n3": lab.NATRestricted, "n4": lab.NATRestricted, "n5": lab.NATSymmetric,
		"n6": lab.NATSymmetric, "n7": lab.NATFull,
	}
	s := startNATSite(t, 7, nat)
	names := []string{"n1", "n2", "n3", "n4", "n5", "n6", "n7"}
	s.eventually(natTimeout, "every path is what the routers allow", func() error {
		var wrong []string
		for _, from := range names {
			got := s.paths(from)
			for _, to := range names {
				if want := expectedPath(nat[from], nat[to]); from != to && got[to] != want {
					wrong = append(wrong, fmt.Sprintf("%s to %s: %q, not %s", from, to, got[to], want))
				}
			}
		}
		if len(wrong) > 0 {
			return fmt.Errorf("%s", strings.Join(wrong, "; "))
		}
		return nil
	})
	assignments := s.assignments()
	for _, from := range names {
		for _, to := range names {
			if from < to {
				s.run(from, "ping", "-c", "1", "-w", "10", assignments[to].Address)
			}
		}
	}

	// Verify the reported paths against WireGuard's counters and the links. Relayed traffic passes through n1; direct
	// traffic appears as WireGuard packets on the node's own link.
	const packets, size = 100, 1000
	for i, from := range names[1:] {
		for _, to := range names[i+2:] {
			relayed := expectedPath(nat[from], nat[to]) == "relay"
			sent, relayedBytes := s.bytesSent(from, assignments[to].ID), s.portBytes("n1")
			seen := s.capture(to, size)
			s.run(from, "ping", "-q", "-c", strconv.Itoa(packets), "-i", "0.005", "-s", strconv.Itoa(size), "-M", "do",
				"-W", "5", assignments[to].Address)
			onLink := seen()
			relayedBytes = s.portBytes("n1") - relayedBytes
			pair := from + " to " + to
			require.Greater(t, s.bytesSent(from, assignments[to].ID)-sent, packets*size, pair+": by WireGuard's counter")
			if relayed {
				require.Greater(t, relayedBytes, 2*packets*size,
					pair+": in and out of n1, there and back, which is twice this but for what is lost")
				require.Zero(t, onLink, pair+": nothing of WireGuard's is on the link")
				continue
			}
			require.Less(t, relayedBytes, 2*packets*size, pair)
			require.GreaterOrEqual(t, onLink, packets, pair+": WireGuard's packets on the link")
		}
	}

	// A packet of the device's MTU arrives intact, relayed or direct, even from a node with a smaller uplink MTU.
	mtu := func(name string) int {
		n, err := strconv.Atoi(strings.TrimSpace(s.run(name, "cat", "/sys/class/net/muster0/mtu")))
		require.NoError(t, err)
		return n
	}
	full := func(from, to string) {
		s.run(from, "ping", "-c", "3", "-s", strconv.Itoa(mtu(from)-28), "-M", "do", "-W", "5", assignments[to].Address)
	}
	full("n5", "n6")
	full("n2", "n3")
	usual := mtu("n2")
	s.run("n2", "ip", "link", "set", "eth0", "mtu", "1400")
	s.eventually(shortTimeout, "n2's tunnel takes less, too", func() error {
		if now := mtu("n2"); now != usual-100 {
			return fmt.Errorf("it takes %d bytes", now)
		}
		return nil
	})
	full("n2", "n3")
	// n3's MTU is unchanged, and it is not notified of the drops behind n2's router.
	s.eventually(shortTimeout, "n3 finds out how large its packets to n2 may be", func() error {
		size := strconv.Itoa(usual - 28)
		_, err := s.Exec(s.t.Context(), "n3", "ping", "-c", "1", "-W", "1", "-s", size, assignments["n2"].Address)
		return err
	})
}

// bytesSent returns the bytes that a node's WireGuard has sent to a peer.
func (s *testSite) bytesSent(from, peer string) int {
	s.t.Helper()
	out := s.run(from, "curl", "-sf", "--unix-socket", "/run/muster/muster.sock", "http://muster/metrics")
	for line := range strings.Lines(out) {
		if value, found := strings.CutPrefix(
			strings.TrimSpace(line), fmt.Sprintf("muster_vpn_sent_bytes_total{peer=%q} ", peer),
		); found {
			n, err := strconv.ParseFloat(value, 64)
			require.NoError(s.t, err, line)
			return int(n)
		}
	}
	require.Failf(s.t, "no counter", "%s has none for %s", from, peer)
	return 0
}

// capture counts WireGuard data packets of at least size bytes on a node's switch port, in both directions, until count
// is called.
func (s *testSite) capture(name string, size int) (count func() int) {
	s.t.Helper()
	const all = unix.ETH_P_ALL<<8&0xff00 | unix.ETH_P_ALL>>8 // in network order
	var socket int
	s.onPort(name, func(port netlink.Link) (err error) {
		if socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, all); err != nil {
			return err
		}
		return errors.Join(
			unix.Bind(socket, &unix.SockaddrLinklayer{Protocol: all, Ifindex: port.Attrs().Index}),
			unix.SetsockoptTimeval(socket, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000}),
		)
	})
	stop, counted := make(chan struct{}), make(chan int)
	go func() {
		packets, frame := 0, make([]byte, 1<<16)
		for {
			flags := 0 // the receive timeout lets the loop check stop
			select {
			case <-stop:
				flags = unix.MSG_DONTWAIT
			default:
			}
			switch n, _, err := unix.Recvfrom(socket, frame, flags); {
			case err == nil && isWireGuardData(frame[:n], size):
				packets++
			case err != nil && flags != 0: // the queue is drained
				_ = unix.Close(socket)
				counted <- packets
				return
			}
		}
	}()
	return func() int {
		close(stop)
		return <-counted
	}
}

// isWireGuardData reports whether an Ethernet frame holds a WireGuard type 4 message of at least size bytes.
func isWireGuardData(frame []byte, size int) bool {
	if len(frame) < 14+20 {
		return false
	}
	payload := frame[14:]
	switch etherType := binary.BigEndian.Uint16(frame[12:]); {
	case etherType == unix.ETH_P_IP && payload[9] == unix.IPPROTO_UDP:
		payload = payload[min(len(payload), int(payload[0]&0xf)*4):]
	case etherType == unix.ETH_P_IPV6 && payload[6] == unix.IPPROTO_UDP:
		payload = payload[min(len(payload), 40):]
	default:
		return false
	}
	const udpHeader = 8
	return len(payload) >= udpHeader+size && bytes.Equal(payload[udpHeader:udpHeader+4], []byte{4, 0, 0, 0})
}
