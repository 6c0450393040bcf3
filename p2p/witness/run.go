package witness

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/muster-edge/muster/internal/connlimit"
)

// Options are for a witness that is a program of its own.
type Options struct {
	// Dir has the ballots, and the key by which masters know the witness.
	Dir string
	// Listen is HOST:PORT, or :PORT for all addresses of this machine.
	Listen string
	// Address is HOST or HOST:PORT where masters reach the witness, and is "" for this machine's own addresses.
	Address string
	// Ready is called once, when masters can ask. The places have one key, and the most likely address is the first.
	Ready func([]Spec) error
	// OpenUnlocker opens what helps masters on this machine's link to open their disks, from a folder; nil for none.
	OpenUnlocker func(dir string) (DiskUnlocker, error)
	Log          *slog.Logger
}

// DefaultDir is where root keeps a witness on a machine that it has for itself. Others keep it beside their own files, and
// who has none has to name a folder: then it is "".
func DefaultDir() string {
	if os.Geteuid() == 0 {
		return "/usr/local/.muster-witness"
	}
	home, err := os.UserConfigDir()
	if err != nil {
		return ""
	}
	return filepath.Join(home, "muster", "witness")
}

// Validate looks for mistakes, before anything is made.
func (o Options) Validate() error {
	if o.Dir == "" {
		return errors.New("--dir is missing: where is the witness to keep its promises?")
	}
	if _, _, err := net.SplitHostPort(o.Listen); err != nil {
		return fmt.Errorf("--listen %s: it takes [HOST]:PORT, as :%d", o.Listen, Port)
	}
	if o.Address == "" {
		return nil
	}
	if err := (Spec{Address: hostPort(o.Address, Port)}).validate(); err != nil {
		return fmt.Errorf("--address: %w", err)
	}
	return nil
}

// Run is a witness until ctx ends.
func Run(ctx context.Context, o Options) (err error) {
	server, err := NewServer(o.Dir, o.Log)
	if errors.Is(err, ErrLocked) {
		return fmt.Errorf("%w; is it this machine's witness? `journalctl -u muster-witness` has its line", err)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	listener, err := server.Listen(ctx, o.Listen)
	if err != nil {
		return fmt.Errorf("listen for masters: %w; --listen takes another port", err)
	}
	defer listener.Close() // Serve has closed it, if it was reached
	specs, err := server.specs(o.Address, listener.Addr().(*net.TCPAddr).AddrPort())
	if err != nil {
		return err
	}
	if o.OpenUnlocker != nil {
		stop, err := server.startUnlocker(ctx, o)
		if err != nil {
			return err
		}
		defer stop()
	}
	if err := o.Ready(specs); err != nil {
		return err
	}
	return server.Serve(ctx, listener)
}

// startUnlocker begins to answer machines on the same link, until end is called. Where that is not possible, as in many
// containers, the witness has its vote all the same.
func (s *Server) startUnlocker(ctx context.Context, o Options) (stop func(), err error) {
	if s.Unlocker, err = o.OpenUnlocker(filepath.Join(o.Dir, "disks")); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := s.Unlocker.Serve(ctx, o.Log); err != nil {
			o.Log.Warn("no disk opens beside this witness", "error", err)
		}
	})
	return func() { cancel(); wg.Wait() }, nil
}

// specs returns where masters reach a witness that listens there.
func (s *Server) specs(address string, listenAddr netip.AddrPort) (all []Spec, err error) {
	hosts := []string{address}
	switch {
	case address != "":
	case !listenAddr.Addr().IsUnspecified():
		hosts = []string{listenAddr.Addr().Unmap().String()}
	default:
		if hosts, err = localHosts(); err != nil {
			return nil, err
		}
	}
	for _, host := range hosts {
		p, err := s.Spec(hostPort(host, listenAddr.Port()))
		if err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	return all, nil
}

// hostPort adds a port where an address has none.
func hostPort(address string, port uint16) string {
	if _, _, err := net.SplitHostPort(address); err == nil {
		return address
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(int(port)))
}

// ErrNoAddress: this machine has no address under which another one could reach it.
var ErrNoAddress = errors.New("this machine has no address that others reach; --address names the one that they take")

// localHosts returns this machine's addresses. The one that it would take to a stranger is the first, then come those of
// IPv4.
func localHosts() ([]string, error) {
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("look for this machine's addresses: %w", err)
	}
	var all []netip.Addr
	for _, a := range addresses {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			all = append(all, prefix.Addr())
		}
	}
	var first netip.Addr
	// Connecting by UDP sends nothing: it looks for the way.
	if c, err := net.Dial("udp", "192.0.2.1:9"); err == nil {
		first = connlimit.IPOf(c.LocalAddr())
		_ = c.Close() // only opened
	}
	rank := func(a netip.Addr) int {
		switch {
		case a == first:
			return 0
		case a.Is4():
			return 1
		}
		return 2
	}
	slices.SortStableFunc(all, func(a, b netip.Addr) int { return rank(a) - rank(b) })
	if len(all) == 0 {
		return nil, ErrNoAddress
	}
	var hosts []string
	for _, a := range all {
		hosts = append(hosts, a.String())
	}
	return hosts, nil
}
