package iface

import (
	"net"
	"net/netip"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

var mac = net.HardwareAddr{2, 0, 0, 0, 0, 1}

func TestARPFrame_EncodesGratuitousARP(t *testing.T) {
	require.Equal(t, []byte{
		0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0, 0, 1, 0x08, 0x06,
		0, 1, 8, 0, 6, 4, 0, 1,
		2, 0, 0, 0, 0, 1, 192, 168, 1, 100,
		0, 0, 0, 0, 0, 0, 192, 168, 1, 100,
	}, arpFrame(mac, netip.MustParseAddr("192.168.1.100"), netip.MustParseAddr("192.168.1.100")))
}

func TestAdvertisementFrame_HasValidChecksum(t *testing.T) {
	address := netip.MustParseAddr("2001:db8::100")
	f := advertisementFrame(mac, address)
	require.Len(t, f, 14+40+32)
	ip, icmp := f[14:54], f[54:]
	require.Equal(t, byte(255), ip[7])
	require.Equal(t, address.AsSlice(), icmp[8:24])
	// The sum over the whole packet, including its checksum, is all ones.
	pseudo := append(append([]byte{}, ip[8:40]...), 0, 0, 0, 32, 0, 0, 0, 58)
	require.Zero(t, checksum(append(pseudo, icmp...)))
}

// inNamespace runs fn in a new network namespace, with a link lan0 that has 192.168.1.5/24 and 2001:db8::5/64. The
// thread is discarded afterwards.
func inNamespace(t *testing.T, fn func(lan netlink.Link) error) {
	t.Helper()
	systemtest.Needs(t, "root")
	require.Zero(t, os.Getuid(), "network namespaces need root")
	done := make(chan error, 1)
	go func() {
		defer close(done) // also when require exits this goroutine
		runtime.LockOSThread()
		done <- func() error {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return err
			}
			pair := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "lan0"}, PeerName: "lan1"}
			if err := netlink.LinkAdd(pair); err != nil {
				return err
			}
			for _, name := range []string{"lan1", "lan0"} {
				l, err := netlink.LinkByName(name)
				if err == nil {
					err = netlink.LinkSetUp(l)
				}
				if err != nil {
					return err
				}
			}
			l, err := netlink.LinkByName("lan0")
			if err != nil {
				return err
			}
			for _, text := range []string{"192.168.1.5/24", "2001:db8::5/64"} {
				a, err := netlink.ParseAddr(text)
				if err == nil {
					err = netlink.AddrAdd(l, a)
				}
				if err != nil {
					return err
				}
			}
			return fn(l)
		}()
	}()
	require.NoError(t, <-done)
}

func hasAddress(l netlink.Link, address netip.Addr) (bool, error) {
	all, err := netlink.AddrList(l, family(address))
	for _, a := range all {
		if ip, ok := netip.AddrFromSlice(a.IP); ok && ip.Unmap() == address {
			return true, err
		}
	}
	return false, err
}

func lasting(seconds int) func() int { return func() int { return seconds } }

func TestAddVIP_AddsNothingWithoutLifetime(t *testing.T) {
	address := netip.MustParseAddr("192.168.1.100")
	inNamespace(t, func(lan netlink.Link) error {
		require.NoError(t, AddVIP("lan0", address, lasting(0)))
		on, err := hasAddress(lan, address)
		require.False(t, on)
		return err
	})
}

func TestAddVIP_ExpiresWithoutRenewal(t *testing.T) {
	for _, text := range []string{"192.168.1.100", "2001:db8::100"} {
		address := netip.MustParseAddr(text)
		inNamespace(t, func(lan netlink.Link) error {
			name, err := FindLink("", address)
			require.NoError(t, err)
			require.Equal(t, "lan0", name)
			require.NoError(t, AddVIP(name, address, lasting(1)))
			require.NoError(t, AddVIP(name, address, lasting(5)), "renewed")
			on, err := hasAddress(lan, address)
			require.NoError(t, err)
			require.True(t, on)
			require.NoError(t, Announce(name, address))
			deadline := time.Now().Add(time.Minute)
			for on && time.Now().Before(deadline) {
				// require.Eventually would poll from a thread in another namespace.
				time.Sleep(50 * time.Millisecond)
				on, err = hasAddress(lan, address)
				require.NoError(t, err)
			}
			require.False(t, on, "the kernel keeps %s", address)
			return nil
		})
	}
}

func TestPermanentVIP_FindsOnlyPermanentAddress(t *testing.T) {
	for _, text := range []string{"192.168.1.100", "2001:db8::100"} {
		address := netip.MustParseAddr(text)
		inNamespace(t, func(lan netlink.Link) error {
			require.NoError(t, Restore(Address{Link: "lan0", Prefix: netip.MustParsePrefix("192.168.1.6/24")}))
			for seconds, want := range map[int]netip.Addr{100: {}, Permanent: address} {
				require.NoError(t, AddVIP("lan0", address, lasting(seconds)))
				found, err := PermanentVIP()
				require.NoError(t, err)
				require.Equal(t, want, found)
				_, err = FindLink("", address)
				require.NoError(t, err, "it is not the machine's own address")
			}
			require.NoError(t, AddVIP("lan0", address, lasting(Permanent)))
			require.NoError(t, RemovePermanentVIP())
			on, err := hasAddress(lan, address)
			require.False(t, on)
			return err
		})
	}
}

func TestRemoveVIP_KeepsOtherAddresses(t *testing.T) {
	held, assigned := netip.MustParseAddr("192.168.1.100"), netip.MustParseAddr("192.168.1.6")
	inNamespace(t, func(lan netlink.Link) error {
		fromDHCP := &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(assigned, 24)), ValidLft: 100, PreferedLft: 100}
		require.NoError(t, netlink.AddrAdd(lan, fromDHCP))
		require.NoError(t, AddVIP("lan0", held, lasting(100)))
		require.NoError(t, RemoveVIP(held))
		require.NoError(t, RemoveVIP(held), "again")
		require.NoError(t, RemoveVIP(assigned))
		for address, want := range map[netip.Addr]bool{held: false, assigned: true} {
			on, err := hasAddress(lan, address)
			require.NoError(t, err)
			require.Equal(t, want, on, "%s", address)
		}
		return nil
	})
}

func TestFindLink_RejectsAddressOutsideLocalNetworks(t *testing.T) {
	inNamespace(t, func(netlink.Link) error {
		_, err := FindLink("", netip.MustParseAddr("192.168.2.100"))
		require.ErrorIs(t, err, ErrNoLink)
		_, err = FindLink("lan9", netip.MustParseAddr("192.168.1.100"))
		require.ErrorIs(t, err, ErrNoLink)
		_, err = FindLink("lan0", netip.MustParseAddr("192.168.1.5"))
		require.ErrorIs(t, err, ErrOwnAddress)
		name, err := FindLink("lan1", netip.MustParseAddr("192.168.2.100"))
		require.NoError(t, err)
		require.Equal(t, "lan1", name)
		require.Error(t, AddVIP("lan9", netip.MustParseAddr("192.168.1.100"), lasting(5)))
		return nil
	})
}

func TestRemoveVIP_ForgetsEarlierHolder(t *testing.T) {
	inNamespace(t, func(lan netlink.Link) error {
		for _, text := range []string{"192.168.1.100", "2001:db8::100"} {
			address := netip.MustParseAddr(text)
			require.NoError(t, netlink.NeighAdd(&netlink.Neigh{
				LinkIndex: lan.Attrs().Index, IP: address.AsSlice(), HardwareAddr: mac, State: netlink.NUD_STALE,
			}))
			require.NoError(t, AddVIP("lan0", address, lasting(Permanent)))
			require.NoError(t, RemoveVIP(address))

			neighbours, err := netlink.NeighList(lan.Attrs().Index, family(address))
			require.NoError(t, err)
			for _, n := range neighbours {
				require.NotEqual(t, mac, n.HardwareAddr, text)
			}
		}
		return nil
	})
}
