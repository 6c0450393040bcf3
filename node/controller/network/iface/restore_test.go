package iface

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

func TestRestoredAddress_IsAddedAndReleased(t *testing.T) {
	former := Address{Link: "lan0", Prefix: netip.MustParsePrefix("192.168.1.77/24"), Restored: true}
	// The test's own link has an address in the same network.
	assigned := Address{Link: "lan0", Prefix: netip.MustParsePrefix("192.168.1.5/24")}
	inNamespace(t, func(lan netlink.Link) error {
		require.True(t, HasCarrier("lan0"))
		require.False(t, HasCarrier("lan9"))
		holder, err := FindHolder(t.Context(), "lan0", former.Prefix.Addr(), false, StandardProbe)
		require.NoError(t, err)
		require.Nil(t, holder)

		require.NoError(t, netlink.AddrDel(lan, &netlink.Addr{IPNet: ipNet(assigned.Prefix)}))
		for range 2 {
			require.NoError(t, Restore(former))
		}
		all, err := Addresses()
		require.NoError(t, err)
		require.Equal(t, []Address{former}, all)

		require.NoError(t,
			netlink.AddrAdd(lan, &netlink.Addr{IPNet: ipNet(assigned.Prefix), ValidLft: 100, PreferedLft: 100}))
		all, err = Addresses()
		require.NoError(t, err)
		require.Equal(t, []Address{former, assigned}, all)
		for range 2 {
			require.NoError(t, Release(former))
		}
		all, err = Addresses()
		require.NoError(t, err)
		require.Equal(t, []Address{assigned}, all, "the kernel removes no other with it")
		return nil
	})
}

// DHCP assigns the same address that the machine has restored meanwhile.
func TestRestoredAddress_IsNoLongerMarkedAfterDHCPAssignsIt(t *testing.T) {
	former := Address{Link: "lan0", Prefix: netip.MustParsePrefix("192.168.1.77/24")}
	inNamespace(t, func(lan netlink.Link) error {
		for _, seconds := range []int{restoredLifetime, 0} { // 0 is permanent
			require.NoError(t, Restore(former))
			require.NoError(t, netlink.AddrReplace(lan,
				&netlink.Addr{IPNet: ipNet(former.Prefix), ValidLft: seconds, PreferedLft: seconds}))
			all, err := Addresses()
			require.NoError(t, err)
			require.Contains(t, all, former)
		}
		return nil
	})
}

func TestFindHolder_FindsNeighbourWithAddress(t *testing.T) {
	inNamespace(t, func(netlink.Link) error {
		neighbour, err := netlink.LinkByName("lan1")
		require.NoError(t, err)
		former, former6 := netip.MustParsePrefix("192.168.2.77/24"), netip.MustParsePrefix("2001:db8::77/64")
		ownNS, err := netns.Get()
		require.NoError(t, err)
		defer ownNS.Close()
		peerNS, err := netns.New()
		require.NoError(t, err)
		defer peerNS.Close()
		require.NoError(t, netns.Set(ownNS))
		require.NoError(t, netlink.LinkSetNsFd(neighbour, int(peerNS)))
		require.NoError(t, netns.Set(peerNS))
		require.NoError(t, netlink.AddrAdd(neighbour, &netlink.Addr{IPNet: ipNet(former)}))
		require.NoError(t, netlink.LinkSetUp(neighbour))
		require.NoError(t, netlink.AddrAdd(neighbour, &netlink.Addr{IPNet: ipNet(former6), Flags: unix.IFA_F_NODAD}))
		require.NoError(t, netns.Set(ownNS))

		for _, address := range []netip.Addr{former.Addr(), former6.Addr()} {
			var holder net.HardwareAddr
			for try := 0; holder == nil && try < 10; try++ { // IPv6 starts a moment after the link
				holder, err = FindHolder(t.Context(), "lan0", address, true, StandardProbe)
				require.NoError(t, err)
			}
			require.Equal(t, neighbour.Attrs().HardwareAddr, holder, address)
			holder, err = FindHolder(t.Context(), "lan0", address.Next(), true, 30*time.Millisecond)
			require.NoError(t, err)
			require.Nil(t, holder)
		}
		_, err = FindHolder(t.Context(), "lo", former.Addr(), false, StandardProbe)
		require.ErrorIs(t, err, ErrNotEthernet)
		return nil
	})
}

func TestIsConflict_BreaksTieBetweenSimultaneousProbes(t *testing.T) {
	address, other := netip.MustParseAddr("192.168.1.77"), net.HardwareAddr{2, 0, 0, 0, 0, 2}
	arpProbe := func(mac net.HardwareAddr) []byte { return arpFrame(mac, netip.IPv4Unspecified(), address) }
	require.True(t, isConflict(arpProbe(mac), other, address, false))
	require.False(t, isConflict(arpProbe(other), mac, address, false))
	require.False(t, isConflict(arpProbe(mac), mac, address, false))
	require.False(t, isConflict(arpProbe(mac), other, address.Next(), false))
	require.True(t, isConflict(arpFrame(other, address, address), mac, address, false))
	require.False(t, isConflict(arpProbe(mac), other, address, true), "who has it keeps it")
	require.False(t, isConflict(nil, mac, address, false))
}
