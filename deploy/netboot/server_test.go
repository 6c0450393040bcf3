package netboot

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/server4"
	"github.com/pin/tftp/v3"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/muster-edge/muster/internal/systemtest"
)

// inNamespace reruns the test in a child process, in a new network namespace with the interface lan0. It returns true
// in the child.
func inNamespace(t *testing.T) (inside bool) {
	t.Helper()
	systemtest.Needs(t, "root")
	const mark = "MUSTER_NETBOOT_NAMESPACE"
	if os.Getenv(mark) != "" {
		for _, line := range []string{
			"ip link set lo up", "ip link add lan0 type veth peer name wire0", "ip address add 10.77.0.1/24 dev lan0",
			"ip link set wire0 up", "ip link set lan0 up",
		} {
			words := strings.Fields(line)
			out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
			require.NoError(t, err, "%s: %s", line, out)
		}
		return true
	}
	again := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	again.Env = append(os.Environ(), mark+"=1")
	again.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	out, err := again.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return false
}

// attachClient returns a client socket on the other end of lan0. That end is in a separate namespace, because the
// kernel drops incoming packets that have a local source address.
func attachClient(t *testing.T) *net.UDPConn {
	t.Helper()
	runtime.LockOSThread() // network namespaces are per thread
	defer runtime.UnlockOSThread()
	here, err := netns.Get()
	require.NoError(t, err)
	defer here.Close()
	there, err := netns.New()
	require.NoError(t, err)
	defer there.Close()
	defer func() { require.NoError(t, netns.Set(here)) }()
	require.NoError(t, netns.Set(here))
	wire, err := netlink.LinkByName("wire0")
	require.NoError(t, err)
	require.NoError(t, netlink.LinkSetNsFd(wire, int(there)))
	require.NoError(t, netns.Set(there))
	require.NoError(t, netlink.LinkSetUp(wire))
	address, err := netlink.ParseAddr("10.77.0.50/24")
	require.NoError(t, err)
	require.NoError(t, netlink.AddrAdd(wire, address))
	firmware, err := server4.NewIPv4UDPConn("wire0", &net.UDPAddr{Port: 68})
	require.NoError(t, err)
	t.Cleanup(func() { _ = firmware.Close() })
	return firmware
}

// exchange sends a request until the wanted number of replies arrives, and returns them.
func exchange(t *testing.T, from *net.UDPConn, to *net.UDPAddr, request *dhcpv4.DHCPv4, replies int) []*dhcpv4.DHCPv4 {
	t.Helper()
	var all []*dhcpv4.DHCPv4
	packet := make([]byte, 2048)
	for start := time.Now(); len(all) < replies; {
		require.Less(t, time.Since(start), time.Minute, "%v", all)
		_, err := from.WriteToUDP(request.ToBytes(), to) // retry: the servers may still be starting
		require.NoError(t, err)
		require.NoError(t, from.SetReadDeadline(time.Now().Add(time.Second)))
		all = nil
		for {
			n, _, err := from.ReadFromUDP(packet)
			if err != nil {
				break
			}
			resp, err := dhcpv4.FromBytes(packet[:n])
			if err == nil && resp.OpCode == dhcpv4.OpcodeBootReply && resp.TransactionID == request.TransactionID {
				all = append(all, resp)
			}
		}
	}
	return all
}

// The site's DHCP server runs on the same machine and binds the port exclusively, as dnsmasq does by default.
func TestPXE_WorksAlongsideLocalDHCPServer(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	dhcp := exec.CommandContext(t.Context(), "dnsmasq", "--keep-in-foreground", "--user=root", "--group=root",
		"--conf-file=/dev/null", "--port=0", "--no-ping", "--interface=lan0",
		"--dhcp-authoritative", "--dhcp-range=10.77.0.50,10.77.0.99,1h", "--pid-file=", "--log-facility=-",
		"--dhcp-leasefile="+t.TempDir()+"/leases")
	require.NoError(t, dhcp.Start())
	defer func() { _ = dhcp.Wait() }() // killed below or by the test's context
	defer func() { _ = dhcp.Process.Kill() }()

	s := testServer(t, 1)
	s.Window.now = time.Now // Serve needs the real clock
	s.Window.state.Deadline = time.Now().Add(time.Hour)
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error)
	ready := make(chan struct{})
	s.Ready = func() { close(ready) } // panics if called twice
	go func() { served <- Serve(ctx, s.Options) }()
	<-ready

	firmware := attachClient(t)
	broadcast := &net.UDPAddr{IP: net.IPv4bcast, Port: 67}
	offers := exchange(t, firmware, broadcast, newRequest(t, dhcpv4.MessageTypeDiscover, "PXEClient", 0), 2)
	var lease, boot *dhcpv4.DHCPv4
	for _, o := range offers {
		if o.YourIPAddr.IsUnspecified() {
			boot = o
		} else {
			lease = o
		}
	}
	require.NotNil(t, lease, "the site's DHCP server assigns the address")
	require.NotNil(t, boot)
	require.Equal(t, biosLoader, boot.BootFileName)

	acks := exchange(t, firmware, &net.UDPAddr{IP: boot.ServerIPAddr, Port: bootPort},
		newRequest(t, dhcpv4.MessageTypeRequest, "PXEClient", 7), 1)
	require.Equal(t, uefiLoader, acks[0].BootFileName)

	load := func(name string) string {
		c, err := tftp.NewClient("10.77.0.1:69")
		require.NoError(t, err)
		r, err := c.Receive(name, "octet")
		require.NoError(t, err)
		var data bytes.Buffer
		_, err = r.WriteTo(&data)
		require.NoError(t, err)
		return data.String()
	}
	require.Equal(t, "iPXE for a BIOS", load("/"+biosLoader+"\xff"))

	// A DHCP server with options 66 and 67 gives every client the BIOS file name. The lease identifies the client.
	loadsAs := func(want string, machine ...dhcpv4.Option) {
		here := dhcpv4.OptRequestedIPAddress(net.IPv4(10, 77, 0, 1)) // this test's TFTP source address
		lease := newRequest(t, dhcpv4.MessageTypeRequest, "PXEClient", 7, append(machine, here)...)
		_, err := firmware.WriteToUDP(lease.ToBytes(), broadcast)
		require.NoError(t, err)
		require.Eventually(t, func() bool { return strings.HasPrefix(load(biosLoader), want) }, time.Minute,
			10*time.Millisecond)
	}
	loadsAs("iPXE for UEFI")
	loadsAs("#!ipxe\n", dhcpv4.OptUserClass("iPXE"))

	m := Machine{MACs: []string{"52:54:00:4d:55:01"}, secret: []byte("s")}
	got, err := FetchConfig(t.Context(), s.baseURL(), m)
	require.NoError(t, err)
	require.Equal(t, testConfig, string(got))

	require.ErrorContains(t, Serve(t.Context(), s.Options), "held by netboot.test (PID ", "a second server")
	stop()
	require.ErrorIs(t, <-served, context.Canceled)
}

// stalledTransfer is a TFTP transfer that never reads, like the victim of a spoofed request.
type stalledTransfer struct {
	tftp.OutgoingTransfer
	at       byte
	received chan io.Reader
	done     <-chan struct{}
}

func (m stalledTransfer) RemoteAddr() net.UDPAddr { return net.UDPAddr{IP: net.IPv4(10, 77, 0, m.at)} }

func (m stalledTransfer) ReadFrom(r io.Reader) (int64, error) {
	m.received <- r
	<-m.done
	return 0, errors.New("nobody answers")
}

// Copying iPXE for each 30-byte request would allocate 300 MB/s for 30 kB/s of traffic.
func TestTFTP_LimitsRequestFloodPerSource(t *testing.T) {
	s := testServer(t, 1)
	s.Loaders[uefiLoader] = make([]byte, 1<<20)
	done := make(chan struct{})
	requested := stalledTransfer{at: 9, received: make(chan io.Reader, maxTransfers), done: done}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	replies := make(chan error, 2*maxTransfers)
	const served = maxTransfers / 2
	for range served {
		go func() { replies <- s.serveTFTP(uefiLoader, requested) }()
		<-requested.received
	}
	for range maxTransfers {
		require.ErrorContains(t, s.serveTFTP(uefiLoader, requested), "too many")
	}
	runtime.ReadMemStats(&after)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(16<<20))
	other := requested
	other.at = 10
	go func() { replies <- s.serveTFTP(uefiLoader, other) }()
	<-other.received
	close(done)
	for range served + 1 {
		require.ErrorContains(t, <-replies, "nobody")
	}
}
