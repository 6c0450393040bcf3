package vpn

import (
	"errors"
	"net"
	"os"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

// namespace is a test's own network namespace. A thread that enters it stays locked and is discarded, so that no other
// test runs there.
type namespace struct{ handle netns.NsHandle }

// do runs fn in the namespace and waits for it. Sockets and devices that fn creates stay in the namespace; goroutines
// that it starts do not.
func (n namespace) do(t *testing.T, fn func() error) {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		defer close(done) // also if require exits this goroutine
		runtime.LockOSThread()
		if err := netns.Set(n.handle); err != nil {
			done <- err
			return
		}
		done <- fn()
	}()
	require.NoError(t, <-done)
}

func newNamespace(t *testing.T) namespace {
	t.Helper()
	systemtest.Needs(t, "root")
	require.Zero(t, os.Getuid(), "network namespaces need root")
	made := make(chan namespace, 1)
	failed := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			failed <- err
			return
		}
		handle, err := netns.Get()
		if err != nil {
			failed <- err
			return
		}
		made <- namespace{handle}
	}()
	select {
	case err := <-failed:
		require.NoError(t, err)
	case n := <-made:
		t.Cleanup(func() { require.NoError(t, n.handle.Close()) })
		n.do(t, func() error {
			lo, err := netlink.LinkByName("lo")
			if err != nil {
				return err
			}
			return netlink.LinkSetUp(lo)
		})
		return n
	}
	panic("unreachable")
}

// connectVeth connects two namespaces with a veth pair: a is 192.0.2.1 and b is 192.0.2.2.
func connectVeth(t *testing.T, a, b namespace) {
	t.Helper()
	a.do(t, func() error {
		return netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: netlink.LinkAttrs{Name: "wire"}, PeerName: "wire", PeerNamespace: netlink.NsFd(b.handle),
		})
	})
	for i, n := range []namespace{a, b} {
		n.do(t, func() error {
			end, err := netlink.LinkByName("wire")
			if err != nil {
				return err
			}
			address := &netlink.Addr{IPNet: &net.IPNet{IP: net.IPv4(192, 0, 2, byte(i+1)), Mask: net.CIDRMask(24, 32)}}
			return errors.Join(netlink.AddrAdd(end, address), netlink.LinkSetUp(end))
		})
	}
}
