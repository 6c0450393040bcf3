package witness

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/muster-edge/muster/internal/connlimit"
)

// Options configures a standalone witness.
type Options struct {
	// Dir holds the vote states and the witness's key.
	Dir string
	// Listen is HOST:PORT, or :PORT for all addresses of this machine.
	Listen string
	// Address is the HOST or HOST:PORT at which masters reach the witness. The default is this machine's addresses.
	Address string
	// Passes are the numbers of the passes to accept, from 1. The specs have the highest. They are stored, and are
	// unchanged if there are none.
	Passes []int
	// Ready is called once the witness is listening. The specs share one key, and the most likely address is first.
	Ready func([]Spec) error
	// OpenUnlocker opens the disk unlocker for masters on this machine's link, with its state in dir. Nil disables
	// unlocking.
	OpenUnlocker func(dir string) (DiskUnlocker, error)
	// Relay shares the witness's port and key. It may be nil.
	Relay Relay
	Log   *slog.Logger
}

// Relay is the server of package relay.
type Relay interface {
	// Handler returns a handler that serves the relay's route, and passes other requests to next. specs are the
	// relay's own; see [Spec.Relay]. oldPasses have the earlier passes that are still accepted.
	Handler(specs, oldPasses []Spec, next http.Handler) http.Handler
}

// DefaultDir returns the default state directory: a system path for root, or one in the user's configuration directory.
// It returns "" if the user has none.
func DefaultDir() string {
	if os.Geteuid() == 0 {
		return "/var/lib/muster-relay"
	}
	home, err := os.UserConfigDir()
	if err != nil {
		return ""
	}
	return filepath.Join(home, "muster", "relay")
}

// Validate checks the options without creating anything.
func (o Options) Validate() error {
	if o.Dir == "" {
		return errors.New("--state-dir is required; the relay stores its key and the witness's votes there")
	}
	if _, _, err := net.SplitHostPort(o.Listen); err != nil {
		return fmt.Errorf("invalid --listen %s: expected [HOST]:PORT, such as :%d", o.Listen, Port)
	}
	if slices.ContainsFunc(o.Passes, func(number int) bool { return number < 1 }) {
		return errors.New("invalid --passes: expected numbers from 1, such as 1,2")
	}
	if o.Address == "" {
		return nil
	}
	if err := (Spec{Address: hostPort(o.Address, Port)}).validate(); err != nil {
		return fmt.Errorf("--address: %w", err)
	}
	return nil
}

// Run runs a witness until ctx is done.
func Run(ctx context.Context, o Options) (err error) {
	server, err := NewServer(o.Dir, o.Log)
	if errors.Is(err, ErrLocked) {
		return fmt.Errorf("%w; if a relay is already running, `journalctl -u muster-relay` shows its address", err)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	listener, err := server.Listen(ctx, o.Listen)
	if err != nil {
		return fmt.Errorf("listen: %w; use --listen to choose another port", err)
	}
	defer listener.Close() // in case Serve is not reached
	if len(o.Passes) > 0 && !slices.Equal(o.Passes, server.id.Passes) {
		server.id.Passes = o.Passes
		if err := server.id.save(o.Dir); err != nil {
			return fmt.Errorf("store the accepted passes: %w", err)
		}
	}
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
	if o.Relay != nil {
		return server.serve(ctx, listener, server.withRelay(o.Relay, specs))
	}
	return server.Serve(ctx, listener)
}

// withRelay returns a handler for both the relay and the witness, whose specs it takes.
func (s *Server) withRelay(relay Relay, specs []Spec) http.Handler {
	var relaySpecs, oldPasses []Spec
	for _, spec := range specs {
		relaySpecs = append(relaySpecs, spec.Relay())
	}
	for _, pass := range s.id.passes()[1:] {
		old := specs[0]
		copy(old.pass[:], pass)
		oldPasses = append(oldPasses, old.Relay())
	}
	return relay.Handler(relaySpecs, oldPasses, s)
}

// startUnlocker serves unlock requests from the local link until stop is called. If serving fails, as it does in many
// containers, the witness still votes.
func (s *Server) startUnlocker(ctx context.Context, o Options) (stop func(), err error) {
	if s.Unlocker, err = o.OpenUnlocker(filepath.Join(o.Dir, "disks")); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := s.Unlocker.Serve(ctx, o.Log); err != nil {
			o.Log.Warn("disk unlocking is unavailable on this witness", "error", err)
		}
	})
	return func() { cancel(); wg.Wait() }, nil
}

// specs returns a Spec for each address at which masters may reach the witness.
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

// hostPort appends port to an address that has none.
func hostPort(address string, port uint16) string {
	if _, _, err := net.SplitHostPort(address); err == nil {
		return address
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(int(port)))
}

// ErrNoAddress means that this machine has no address that others could reach.
var ErrNoAddress = errors.New("this machine has no routable address; use --address to set the one that " +
	"masters connect to")

// localHosts returns this machine's addresses: first the source address of the default route, then IPv4, then IPv6.
func localHosts() ([]string, error) {
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list local addresses: %w", err)
	}
	var all []netip.Addr
	for _, a := range addresses {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			all = append(all, prefix.Addr())
		}
	}
	var first netip.Addr
	// Connecting a UDP socket only looks up the route, and sends nothing.
	if c, err := net.Dial("udp", "192.0.2.1:9"); err == nil {
		first = connlimit.IPOf(c.LocalAddr())
		_ = c.Close() // nothing was sent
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
