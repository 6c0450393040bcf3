package netboot

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/pin/tftp/v3"

	"github.com/muster-edge/muster/internal/connlimit"
)

// LoaderDir is where Debian's package ipxe has iPXE, on this machine and in an image.
const LoaderDir = "/usr/lib/ipxe"

// Loaders are iPXE for each kind of firmware, by the name of the file.
type Loaders map[string][]byte

// ReadLoaders reads iPXE for an image's platform from the first of the folders that has it.
func ReadLoaders(platform string, dirs ...string) (found Loaders, err error) {
	for _, dir := range dirs {
		found = Loaders{}
		for _, name := range loadersFor(platform) {
			if found[name], err = os.ReadFile(filepath.Join(dir, name)); err != nil {
				break
			}
		}
		if err == nil {
			return found, nil
		}
	}
	return nil, fmt.Errorf("iPXE for %s is missing, which machines load first: %w", platform, err)
}

// Options say what [Serve] serves, and where.
type Options struct {
	Interface Interface
	Loaders   Loaders
	Files     Files
	Config    []byte // the machines' cloud-config
	Cmdline   string // appended to the live system's kernel command line
	Window    *Window
	Ready     func() // machines may be switched on
}

// ErrWindowExpired says that fewer machines are installed than may be.
var ErrWindowExpired = errors.New("the time is over")

// Serve installs machines until as many have joined their site as the window lets in. When its time is over before, or
// ctx ends, it returns nil if that many are installed at least, else ErrWindowExpired or ctx's error. It needs root,
// for its ports.
func Serve(ctx context.Context, o Options) error {
	s := newServer(o)
	defer s.wg.Wait()
	defer s.close()
	if err := s.listen(ctx); err != nil {
		return err
	}
	o.Ready()
	reason := s.watch(ctx)
	complete, err := o.Window.close()
	if complete || err != nil {
		return err
	}
	return reason
}

// watch returns why there is nothing more to do.
func (s *server) watch(ctx context.Context) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
			if !s.Window.now().Before(s.Window.Deadline()) {
				return ErrWindowExpired
			}
			if s.Window.poll(s.hint()) {
				return nil
			}
		}
	}
}

type server struct {
	Options
	responder responder

	wg      sync.WaitGroup
	closers []func()

	// lanLimiter lets in who is in the card's network. Linux takes connections to an address from all cards, and the
	// configuration is secret. tftpLimiter is for who loads by TFTP: anybody can send a packet in the name of others,
	// and they must not take the places of those who are known to be there.
	lanLimiter, tftpLimiter *connlimit.Limiter

	mu sync.Mutex
	// leases are who took which address of the site's DHCP server, because TFTP says no more than an address.
	leases map[netip.Addr]bootClient
}

const (
	tftpPort = 69
	// maxConns is for connections. A machine has two or three at a time.
	maxConns = 256
	// maxTransfers bounds transfers by TFTP. Each is tried for 10 s, for a packet that may name anybody as its sender.
	maxTransfers = 256
)

func newServer(o Options) *server {
	network := o.Interface.Address.Masked()
	s := &server{
		Options: o, leases: map[netip.Addr]bootClient{},
		lanLimiter: connlimit.New(maxConns, network.Contains), tftpLimiter: connlimit.New(maxTransfers, network.Contains),
	}
	s.responder = responder{o.Interface.Address.Addr(), s.fileURL}
	return s
}

// hint is for networks that keep our offers from the machines: the site's own DHCP server can say the same. One file
// does for all machines, since serveTFTP looks who asks.
func (s *server) hint() string {
	return fmt.Sprintf("does not take what this server offers: its firmware or a switch (DHCP snooping) ignores it. "+
		"Set in the site's DHCP server: option 66 (TFTP server, next-server) %s, option 67 (boot file) %s",
		s.responder.server, loadersFor(s.Files.Identity.Platform)[0])
}

// listen opens all ports, and serves them.
func (s *server) listen(ctx context.Context) error {
	dhcpConn, err := listenBroadcasts(s.Interface)
	if err != nil {
		return err
	}
	s.serve(func() { s.serveDHCP(dhcpConn, dhcpPort) }, func() { _ = dhcpConn.Close() })

	addr := s.responder.server
	bootConn, err := s.lanLimiter.ListenPacket(ctx, "udp4", netip.AddrPortFrom(addr, bootPort).String())
	if err != nil {
		return wrapAddrInUse(err, "udp", bootPort)
	}
	s.serve(func() { s.serveDHCP(bootConn, bootPort) }, func() { _ = bootConn.Close() })

	// Not behind the door: the library learns from the kernel by which card a packet came. See serveTFTP.
	tftpConn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, tftpPort)))
	if err != nil {
		return wrapAddrInUse(err, "udp", tftpPort)
	}
	files := tftp.NewServer(s.serveTFTP, nil)
	files.SetTimeout(2 * time.Second)
	s.serve(func() { _ = files.Serve(tftpConn) }, files.Shutdown) // it ends when it is shut down

	web, err := s.lanLimiter.Listen(ctx, "tcp4", netip.AddrPortFrom(addr, webPort).String())
	if err != nil {
		return wrapAddrInUse(err, "tcp", webPort)
	}
	h := s.httpServer()
	s.serve(func() { _ = h.Serve(web) }, func() { _ = h.Close() }) // the same
	return nil
}

// wrapAddrInUse names who has a port that machines ask at, and there is no other port for that.
func wrapAddrInUse(err error, protocol string, port int) error {
	if !errors.Is(err, syscall.EADDRINUSE) {
		return err
	}
	holder := cmp.Or(connlimit.PortOwner(protocol, port), "another program")
	if strings.HasPrefix(holder, "dnsmasq") {
		return fmt.Errorf("%w: it belongs to %s. It may go on giving addresses: take enable-tftp and pxe-service out of its "+
			"configuration (/etc/dnsmasq.conf, /etc/dnsmasq.d) until the machines are installed, and restart it", err, holder)
	}
	return fmt.Errorf("%w: it belongs to %s. Stop that until the machines are installed", err, holder)
}

func (s *server) serve(run, stop func()) {
	s.closers = append(s.closers, stop)
	s.wg.Go(run)
}

func (s *server) close() {
	for _, stop := range s.closers {
		stop()
	}
}

// serveDHCP answers what comes to one of the DHCP ports, until it is closed.
func (s *server) serveDHCP(port net.PacketConn, number int) {
	packet := make([]byte, 2048)
	for {
		n, from, err := port.ReadFrom(packet)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		reply := s.reply(packet[:n], number)
		if err != nil || reply == nil {
			continue
		}
		if number == dhcpPort { // who asks there has no address yet
			from = &net.UDPAddr{IP: net.IPv4bcast, Port: dhcpv4.ClientPort}
		}
		_, _ = port.WriteTo(reply, from) // a machine that gets nothing asks again
	}
}

// reply returns what a packet is answered with; nil for most.
func (s *server) reply(packet []byte, port int) []byte {
	request, err := dhcpv4.FromBytes(packet)
	if err != nil {
		return nil
	}
	c, ok := parseBootClient(request, s.Files.Identity.Platform)
	if !ok {
		return nil
	}
	if address, ok := netip.AddrFromSlice(request.RequestedIPAddress().To4()); ok && port == dhcpPort &&
		request.MessageType() == dhcpv4.MessageTypeRequest {
		s.recordLease(address, c)
	}
	reply := s.responder.reply(request, c, port)
	if reply == nil || !s.Window.offer(c) {
		return nil
	}
	return reply.ToBytes()
}

func (s *server) recordLease(address netip.Addr, c bootClient) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.leases) >= maxEntries {
		clear(s.leases) // a machine that loads now is known by the name that it asks for
	}
	s.leases[address] = c
}

// serveTFTP serves iPXE by TFTP, and nothing else.
//
// A DHCP server with options 66 and 67 gives everybody the same name. The firmware has to get iPXE for it, and iPXE its
// script, or it would load itself for ever.
func (s *server) serveTFTP(name string, to io.ReaderFrom) error {
	// Old firmware takes the end of the option, 255, for a part of the name; it reads as U+FFFD.
	name = strings.Trim(name, "/\x00\uFFFD")
	data, ok := s.Loaders[name]
	if !ok {
		return errors.New("only iPXE is here")
	}
	peer := to.(tftp.OutgoingTransfer).RemoteAddr()
	address := connlimit.IPOf(&peer)
	caller := &connlimit.Slot{Source: address}
	if !s.tftpLimiter.Acquire(caller) {
		return errors.New("too many machines load at once")
	}
	defer caller.Release()
	s.mu.Lock()
	c, known := s.leases[address]
	s.mu.Unlock()
	if known {
		if s.Window.isRefused(c) {
			return errors.New("start from the disk")
		}
		s.Window.recordStep(c.mac, StepLoading, loadingMessage)
		if data = s.Loaders[c.loader()]; c.kind == clientIPXE {
			data = []byte(s.script(c.mac))
		}
	}
	_, err := to.ReadFrom(bytes.NewReader(data)) // not a copy for each
	return err
}

const loadingMessage = "loads iPXE, kernel and initrd"

// baseURL is the server's address for machines.
func (s *server) baseURL() string {
	return "http://" + netip.AddrPortFrom(s.Interface.Address.Addr(), webPort).String()
}
