package iface

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
)

func TestHandshakeCapture_SeesRequestsAndAnswers(t *testing.T) {
	inNamespace(t, func(netlink.Link) error {
		loopback, err := netlink.LinkByName("lo")
		require.NoError(t, err)
		require.NoError(t, netlink.LinkSetUp(loopback))
		for _, address := range []netip.Addr{netip.MustParseAddr("127.0.0.7"), netip.IPv6Loopback()} {
			capture, err := CaptureHandshakes("lo", address)
			require.NoError(t, err)
			server := netip.AddrPortFrom(address, 80).String()
			_, err = net.Dial("tcp", server)
			require.Error(t, err)
			_, err = net.Dial("tcp", "127.0.0.8:80")
			require.Error(t, err)
			listener, err := net.Listen("tcp", server)
			require.NoError(t, err)
			conn, err := net.Dial("tcp", server)
			require.NoError(t, err)
			client := netip.MustParseAddrPort(conn.LocalAddr().String())
			require.NoError(t, conn.Close())
			require.NoError(t, listener.Close())

			seen, err := capture.Drain()
			require.NoError(t, err)
			require.Len(t, seen, 3, "a reset is no answer")
			require.Equal(t, []Handshake{{Client: client, Port: 80}, {Client: client, Port: 80, IsAnswer: true}}, seen[1:])
			require.NoError(t, capture.Close())
		}
		return nil
	})
}

func TestHandshakeCapture_SeesARP(t *testing.T) {
	inNamespace(t, func(netlink.Link) error {
		address := netip.MustParseAddr("192.168.1.5")
		capture, err := CaptureHandshakes("lan0", address)
		require.NoError(t, err)
		defer capture.Close()
		_, err = FindHolder(t.Context(), "lan1", address, false, time.Second)
		require.NoError(t, err)
		seen, err := capture.Drain()
		client := netip.MustParseAddrPort("0.0.0.0:0")
		require.Subset(t, seen, []Handshake{{Client: client}, {Client: client, IsAnswer: true}})
		return err
	})
}
