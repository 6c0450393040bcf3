package iface

import (
	"net/netip"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// moveToNeighbour moves lan1 to a namespace of its own, gives it addresses, and returns the namespace.
func moveToNeighbour(t *testing.T, prefixes ...string) netns.NsHandle {
	t.Helper()
	link, err := netlink.LinkByName("lan1")
	require.NoError(t, err)
	own, err := netns.Get()
	require.NoError(t, err)
	defer own.Close()
	neighbour, err := netns.New()
	require.NoError(t, err)
	t.Cleanup(func() { _ = neighbour.Close() })
	require.NoError(t, netns.Set(own))
	require.NoError(t, netlink.LinkSetNsFd(link, int(neighbour)))
	require.NoError(t, netns.Set(neighbour))
	require.NoError(t, netlink.LinkSetUp(link))
	for _, text := range prefixes {
		require.NoError(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix(text)), Flags: unix.IFA_F_NODAD}))
	}
	require.NoError(t, netns.Set(own))
	return neighbour
}

func TestResponds_AsksOnlyOtherHostsOnTheLink(t *testing.T) {
	inNamespace(t, func(netlink.Link) error {
		moveToNeighbour(t, "192.168.1.1/24", "2001:db8::1/64", "192.168.2.1/24")
		for _, text := range []string{"192.168.1.1", "2001:db8::1"} {
			responds := false
			for try := 0; !responds && try < 10; try++ { // IPv6 starts a moment after the link
				responds = Responds(t.Context(), "lan0", netip.MustParseAddr(text), StandardProbe)
			}
			require.True(t, responds, text)
		}
		for _, text := range []string{"192.168.1.2", "2001:db8::2", "192.168.1.5", "192.168.2.1"} {
			require.False(t, Responds(t.Context(), "lan0", netip.MustParseAddr(text), 30*time.Millisecond), text)
		}
		require.False(t, Responds(t.Context(), "lan0", netip.Addr{}, time.Second), "a route without a gateway")
		return nil
	})
}

// A link that receives but cannot send still hears the broadcasts of its router.
func TestResponds_IgnoresMulticast(t *testing.T) {
	inNamespace(t, func(netlink.Link) error {
		neighbour := moveToNeighbour(t)
		hosts := []netip.Addr{netip.MustParseAddr("192.168.1.1"), netip.MustParseAddr("2001:db8::1")}
		stop := make(chan struct{})
		var announcer sync.WaitGroup
		defer announcer.Wait()
		defer close(stop)
		announcer.Go(func() {
			runtime.LockOSThread()
			for err := netns.Set(neighbour); err == nil; {
				for _, host := range hosts {
					_ = Announce("lan1", host) // FindHolder shows that they arrive
				}
				select {
				case <-stop:
					return
				case <-time.After(10 * time.Millisecond):
				}
			}
		})
		for _, host := range hosts {
			holder, err := FindHolder(t.Context(), "lan0", host, true, time.Minute)
			require.NoError(t, err)
			require.NotNil(t, holder)
			require.False(t, Responds(t.Context(), "lan0", host, 200*time.Millisecond), host)
		}
		return nil
	})
}
