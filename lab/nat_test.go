package lab

import (
	"fmt"
	"math"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// observer is a STUN-like server that records the source addresses of its clients. It can also send unsolicited
// packets.
type observer struct {
	conn *net.UDPConn
	addr netip.AddrPort
}

func socketIn(t *testing.T, l *Lab, node string, at netip.AddrPort) *net.UDPConn {
	t.Helper()
	_, n, err := l.findNode(node)
	require.NoError(t, err)
	var conn *net.UDPConn
	require.NoError(t, InNetNS(netNSPath(n.Init), func() error {
		conn, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(at))
		return err
	}))
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func newObserver(t *testing.T, l *Lab, node string, port uint16) observer {
	t.Helper()
	addr, err := l.NodeAddr(node)
	require.NoError(t, err)
	o := observer{addr: netip.AddrPortFrom(addr, port)}
	o.conn = socketIn(t, l, node, o.addr)
	return o
}

// echo sends one datagram from conn, waits for the reply, and returns the source address that the observer saw.
func (o observer) echo(t *testing.T, conn *net.UDPConn) netip.AddrPort {
	t.Helper()
	_, err := conn.WriteToUDPAddrPort([]byte("where am I?"), o.addr)
	require.NoError(t, err)
	var buffer [64]byte
	require.NoError(t, o.conn.SetReadDeadline(time.Now().Add(10*time.Second)))
	_, seen, err := o.conn.ReadFromUDPAddrPort(buffer[:])
	require.NoError(t, err)
	_, err = o.conn.WriteToUDPAddrPort([]byte("there"), seen)
	require.NoError(t, err)
	require.Equal(t, o.addr, receive(t, conn), "the answer")
	return seen
}

func receive(t *testing.T, conn *net.UDPConn) netip.AddrPort {
	t.Helper()
	require.NoError(t, conn.SetReadDeadline(time.Now().Add(10*time.Second)))
	_, from, err := conn.ReadFromUDPAddrPort(make([]byte, 64))
	require.NoError(t, err)
	return from
}

// acceptedSenders returns the observers whose unsolicited packets reach an endpoint. The last observer has been
// contacted and always gets through, which shows that no more packets are in flight.
func acceptedSenders(t *testing.T, to netip.AddrPort, conn *net.UDPConn, from ...observer) []netip.AddrPort {
	t.Helper()
	for _, o := range from {
		_, err := o.conn.WriteToUDPAddrPort([]byte("unasked"), to)
		require.NoError(t, err)
	}
	known := from[len(from)-1]
	var all []netip.AddrPort
	for {
		name := receive(t, conn)
		if name == known.addr {
			return all
		}
		all = append(all, name)
	}
}

func TestLabNAT_BehavesAsItsType(t *testing.T) {
	l := labUp(t, Options{Nodes: 5, NAT: map[string]NAT{"n3": NATFull, "n4": NATRestricted, "n5": NATSymmetric}})
	first, second, otherPort := newObserver(t, l, "n1", 7001), newObserver(t, l, "n2", 7001), newObserver(t, l, "n1", 7002)

	for node, want := range map[string]struct {
		sameForAll bool // one mapping for all destinations
		anybody    bool // accepts unsolicited packets
	}{
		"n3": {sameForAll: true, anybody: true},
		"n4": {sameForAll: true},
		"n5": {},
	} {
		t.Run(node, func(t *testing.T) {
			router, err := l.NodeAddr(node)
			require.NoError(t, err)
			conn := socketIn(t, l, node, netip.MustParseAddrPort("192.168.1.2:5000"))
			one := first.echo(t, conn)
			require.Equal(t, router, one.Addr())
			var in []netip.AddrPort
			if want.anybody {
				in = []netip.AddrPort{second.addr, otherPort.addr}
			}
			require.ElementsMatch(t, in, acceptedSenders(t, one, conn, second, otherPort, first))

			two := second.echo(t, conn)
			require.Equal(t, router, two.Addr())
			require.Equal(t, want.sameForAll, one == two, "mappings %s and %s", one, two)
			require.Equal(t, want.sameForAll, one.Port() == 5000)

			// An early inbound packet must not change the mapping used to reply to it.
			if want.sameForAll && !want.anybody {
				_, err := otherPort.conn.WriteToUDPAddrPort([]byte("early"), one)
				require.NoError(t, err)
				require.Equal(t, one, otherPort.echo(t, conn))
			}
		})
	}
}

func TestLabNAT_LosesMappingsOnFlush(t *testing.T) {
	l := labUp(t, Options{Nodes: 2, NAT: map[string]NAT{"n2": NATRestricted}})
	server := newObserver(t, l, "n1", 7001)
	conn := socketIn(t, l, "n2", netip.MustParseAddrPort("192.168.1.2:5000"))
	seen := server.echo(t, conn)
	require.NoError(t, l.FlushNATMappings(t.Context(), "n2"))
	_, err := server.conn.WriteToUDPAddrPort([]byte("lost"), seen)
	require.NoError(t, err)
	require.Equal(t, seen, server.echo(t, conn), "port kept, and nothing but the answer arrived")

	require.NoError(t, l.SetNAT(t.Context(), "n2", NATSymmetric))
	require.NotEqual(t, seen, server.echo(t, conn))
	require.NoError(t, l.Restart(t.Context(), "n2"))
	again := socketIn(t, l, "n2", netip.MustParseAddrPort("192.168.1.2:5000"))
	server.echo(t, again)
}

func TestLabLAN_SharesOneRouter(t *testing.T) {
	l, ctx := labUp(t, Options{Nodes: 1}), t.Context()
	for _, m := range []Machines{
		{Count: 1, LAN: "a"}, {Count: 1, LAN: "b"}, {Count: 1, LAN: "a", Config: []byte("spare")},
	} {
		_, err := l.AddMachines(ctx, m)
		require.NoError(t, err)
	}
	_, err := l.Add(ctx, math.MaxInt)
	require.ErrorIs(t, err, ErrUsage)
	config, err := l.Exec(ctx, "n4", "cat", "/oem/90_custom.yaml")
	require.NoError(t, err)
	require.Equal(t, "spare", config)

	first, second := netip.MustParseAddrPort("192.168.1.2:5000"), netip.MustParseAddrPort("192.168.1.3:5000")
	neighbour, spare := observer{socketIn(t, l, "n2", first), first}, socketIn(t, l, "n4", second)
	require.Equal(t, second, neighbour.echo(t, spare), "no NAT within the LAN")

	server := newObserver(t, l, "n1", 7001)
	router, err := l.NodeAddr("n4")
	require.NoError(t, err)
	require.Equal(t, router, server.echo(t, neighbour.conn).Addr())
	require.NotEqual(t, router, server.echo(t, socketIn(t, l, "n3", first)).Addr())
	require.NoError(t, l.Kill(ctx, "n2"))
	require.Equal(t, router, server.echo(t, spare).Addr(), "the router outlives its first node")

	require.ErrorIs(t, l.Link(ctx, "n4", LinkChange{Down: new(true)}), ErrUsage)
	require.ErrorIs(t, l.Partition(ctx, []string{"n1"}, []string{"n4"}), ErrUsage)
	require.NoError(t, l.Heal(ctx))
}

func TestLabSwitch_RunsProgramsUntilDown(t *testing.T) {
	l, ctx := labUp(t, Options{}), t.Context()
	address, err := l.SwitchAddr()
	require.NoError(t, err)
	out, err := l.Exec(ctx, Switch, "sh", "-ec", `test -f "$MUSTER_LAB_DIR/lab.json"
		ip -o address | grep -qF " $MUSTER_LAB_SWITCH/"
		sleep 1000 >/dev/null 2>&1 &
		echo $MUSTER_LAB_SWITCH $!`)
	require.NoError(t, err)
	got, pid := "", 0
	_, err = fmt.Sscan(out, &got, &pid)
	require.NoError(t, err)
	require.Equal(t, address.String(), got)
	background, err := processIDOf(pid)
	require.NoError(t, err)
	require.NoError(t, l.Down(ctx))
	require.False(t, background.isAlive())
}

func TestParseNAT_ParsesFlagValues(t *testing.T) {
	all, err := ParseNAT([]string{"2:symmetric", "3", "n4:full"})
	require.NoError(t, err)
	require.Equal(t, map[string]NAT{"n2": NATSymmetric, "n3": NATRestricted, "n4": NATFull}, all)
	for _, bad := range []string{"", "0", "x", "2:", "2:cone", "251", "-1"} {
		_, err := ParseNAT([]string{bad})
		require.ErrorIs(t, err, ErrUsage, bad)
	}
	_, err = ParseNAT([]string{"2", "2:full"})
	require.ErrorIs(t, err, ErrUsage)
	_, err = New(Options{Nodes: 1, Dir: t.TempDir(), NAT: map[string]NAT{"n2": NATFull}})
	require.ErrorIs(t, err, ErrUsage)
}
