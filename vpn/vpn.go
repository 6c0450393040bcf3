package vpn

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// InterfaceName is the mesh's network interface on every node.
const InterfaceName = "muster0"

// Options configures the device.
type Options struct {
	// Interface is the device's name; InterfaceName if empty.
	Interface string
	// Mode is ModeAuto if empty.
	Mode Mode
	// DeviceLog is the log file of a user-space device; /dev/null if empty.
	DeviceLog string
	Log       *slog.Logger
}

// VPN is this node's end of the encrypted network.
type VPN struct {
	name    string
	link    link
	control control
	log     *slog.Logger

	mu      sync.Mutex
	applied Config
}

// control is the subset of wgctrl.Client that VPN uses.
type control interface {
	Device(name string) (*wgtypes.Device, error)
	ConfigureDevice(name string, cfg wgtypes.Config) error
	Close() error
}

// Open creates the device, or adopts an existing one with its peers. [VPN.Apply] sets its address and peers. In
// user-space mode, Open runs this binary with [userspace.Command].
func Open(opts Options) (*VPN, error) {
	opts.Interface = cmp.Or(opts.Interface, InterfaceName)
	opts.Mode = cmp.Or(opts.Mode, ModeAuto)
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	opts.DeviceLog = cmp.Or(opts.DeviceLog, os.DevNull)
	link, err := openLink(opts.Interface, opts.Mode, opts.DeviceLog, opts.Log)
	if err != nil {
		return nil, err
	}
	client, err := wgctrl.New()
	if err != nil {
		return nil, fmt.Errorf("open VPN device %s: %w", opts.Interface, err)
	}
	v := &VPN{name: opts.Interface, link: link, control: client, log: opts.Log}
	if link.mode() == ModeUser {
		v.control = timeoutControl{client, controlTimeout}
	}
	if _, err := v.device(); err != nil {
		return nil, errors.Join(fmt.Errorf("open VPN device: %w", err), v.Close())
	}
	return v, nil
}

// device reads the device. It recreates it if the interface was removed or its process exited.
func (v *VPN) device() (*wgtypes.Device, error) {
	current, err := v.control.Device(v.name)
	if err == nil || (v.link.mode() == ModeKernel && !errors.Is(err, os.ErrNotExist)) {
		return current, err
	}
	if errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) {
		return nil, err // this process is out of descriptors; the device is fine
	}
	if err := v.link.recreate(); err != nil {
		return nil, err
	}
	return v.control.Device(v.name)
}

// Mode returns whether WireGuard runs in the kernel or in user space.
func (v *VPN) Mode() Mode { return v.link.mode() }

// Apply reconciles the device with cfg. It is idempotent and changes only what differs, so connections survive. It
// ignores unusable candidates. After an error the device may be partly configured, and the next Apply repairs it.
func (v *VPN) Apply(cfg Config) error {
	if err := cfg.validate(); err != nil {
		return err
	}
	cfg.Port = cmp.Or(cfg.Port, DefaultPort)
	if cfg.MTU == 0 {
		cfg.MTU = MTUFor(underlayMTU())
	}
	cfg.Peers = slices.Clone(cfg.Peers)
	for i := range cfg.Peers {
		cfg.Peers[i].Candidates = filterUsable(cfg.Peers[i].Candidates)
		cfg.Peers[i].LocalEndpoints = filterUsable(cfg.Peers[i].LocalEndpoints)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	current, err := v.device()
	if err != nil {
		return fmt.Errorf("configure VPN: read %s: %w", v.name, err)
	}
	if err := v.control.ConfigureDevice(v.name, diffConfig(current, cfg)); err != nil {
		return fmt.Errorf("configure VPN: %w", v.explainPortInUse(err, cfg.Port))
	}
	if err := isolateFromLANs(v.name, cfg.Address.Addr()); err != nil { // /proc/sys is read-only in most containers
		v.log.Warn("cannot keep the mesh address off an overlapping LAN", "error", err)
	}
	if err := applyLink(v.name, cfg); err != nil { // the port is bound only when the interface comes up
		return fmt.Errorf("configure VPN: %w", v.explainPortInUse(err, cfg.Port))
	}
	v.applied = cfg
	return nil
}

// diffConfig returns the minimal change from current to wanted.
func diffConfig(current *wgtypes.Device, wanted Config) wgtypes.Config {
	var c wgtypes.Config
	if current.PrivateKey != wanted.PrivateKey {
		c.PrivateKey = &wanted.PrivateKey
	}
	if current.ListenPort != wanted.Port {
		c.ListenPort = &wanted.Port
	}
	existing := map[wgtypes.Key]wgtypes.Peer{}
	for _, p := range current.Peers {
		existing[p.PublicKey] = p
	}
	for _, p := range wanted.Peers {
		prev, known := existing[p.PublicKey]
		delete(existing, p.PublicKey)
		change := wgtypes.PeerConfig{PublicKey: p.PublicKey, UpdateOnly: known}
		if !known && len(p.Candidates) > 0 { // after this, PathManager chooses the endpoint
			change.Endpoint = net.UDPAddrFromAddrPort(p.Candidates[0])
		}
		allowed := hostRoute(p.Address)
		if !known || len(prev.AllowedIPs) != 1 || prev.AllowedIPs[0].String() != allowed.String() {
			change.ReplaceAllowedIPs = true
			change.AllowedIPs = []net.IPNet{allowed}
			c.Peers = append(c.Peers, change)
		}
	}
	for key := range existing {
		c.Peers = append(c.Peers, wgtypes.PeerConfig{PublicKey: key, Remove: true})
	}
	return c
}

// ConfiguredPeers returns the subset of peers that the device already has, including from an earlier agent.
func (v *VPN) ConfiguredPeers(peers []Peer) ([]Peer, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	current, err := v.device()
	if err != nil {
		return nil, fmt.Errorf("read VPN device %s: %w", v.name, err)
	}
	routes := map[wgtypes.Key]string{}
	for _, p := range current.Peers {
		if len(p.AllowedIPs) == 1 {
			routes[p.PublicKey] = p.AllowedIPs[0].String()
		}
	}
	return slices.DeleteFunc(slices.Clone(peers), func(p Peer) bool {
		route := hostRoute(p.Address)
		return routes[p.PublicKey] != route.String()
	}), nil
}

// Peers returns the status of each peer of the last Apply.
func (v *VPN) Peers() ([]PeerStatus, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	current, err := v.control.Device(v.name)
	if err != nil {
		return nil, fmt.Errorf("read VPN device %s: %w", v.name, err)
	}
	byKey := map[wgtypes.Key]Peer{}
	for _, p := range v.applied.Peers {
		byKey[p.PublicKey] = p
	}
	var all []PeerStatus
	for _, p := range current.Peers {
		known, ours := byKey[p.PublicKey]
		if !ours {
			continue
		}
		all = append(all, PeerStatus{
			ID: known.ID, Address: known.Address, Endpoint: endpointOf(p),
			LastHandshake: p.LastHandshakeTime, ReceivedBytes: p.ReceiveBytes, SentBytes: p.TransmitBytes,
		})
	}
	slices.SortFunc(all, func(a, b PeerStatus) int { return a.Address.Compare(b.Address) })
	return all, nil
}

// Close releases the control connection. The device stays up and keeps carrying traffic.
func (v *VPN) Close() error { return v.control.Close() }

func applyLink(name string, cfg Config) error {
	l, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", name, err)
	}
	if l.Attrs().MTU != cfg.MTU {
		if err := netlink.LinkSetMTU(l, cfg.MTU); err != nil {
			return fmt.Errorf("set MTU of %s to %d: %w", name, cfg.MTU, err)
		}
	}
	addresses, err := netlink.AddrList(l, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list addresses of %s: %w", name, err)
	}
	own := hostRoute(cfg.Address.Addr())
	wanted := &netlink.Addr{IPNet: &own}
	present := false
	for _, a := range addresses {
		switch {
		case a.Equal(*wanted):
			present = true
		case a.IP.IsLinkLocalUnicast():
		default:
			if err := netlink.AddrDel(l, &a); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
				return fmt.Errorf("remove address %s from %s: %w", a.IPNet, name, err)
			}
		}
	}
	if !present {
		if err := netlink.AddrAdd(l, wanted); err != nil && !errors.Is(err, os.ErrExist) {
			return fmt.Errorf("add address %s to %s: %w", cfg.Address, name, err)
		}
	}
	if err := netlink.LinkSetUp(l); err != nil {
		return fmt.Errorf("bring up %s: %w", name, err)
	}
	if err := netlink.RouteReplace(fallbackRoute(l, cfg.Address.Addr())); err != nil {
		return fmt.Errorf("add fallback default route via %s: %w", name, err)
	}
	return applyRoutes(l, cfg)
}

// fallbackRoute returns a default route that applies only while the machine has no other. It is a black hole, because
// no peer's AllowedIPs match. But the kernel translates a Kubernetes service address only if it has a route for it, and
// a site must keep working with a dead router or none.
func fallbackRoute(l netlink.Link, address netip.Addr) *netlink.Route {
	everywhere := netip.PrefixFrom(address, 0).Masked()
	return &netlink.Route{
		// Keep it out of the main table, where other software looks for the uplink.
		Table:     unix.RT_TABLE_DEFAULT,
		LinkIndex: l.Attrs().Index, Scope: netlink.SCOPE_LINK, Priority: math.MaxInt32, // also last on a kernel with a single table
		Dst: &net.IPNet{IP: everywhere.Addr().AsSlice(), Mask: net.CIDRMask(0, address.BitLen())},
	}
}

// underlayMTU returns the smallest MTU of the interfaces that may carry tunnel packets, at most 1500.
func underlayMTU() int {
	mtu := 1500
	interfaces, err := net.Interfaces()
	if err != nil {
		return mtu
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagUp == 0 || i.Flags&(net.FlagLoopback|net.FlagPointToPoint) != 0 || isOverlay(i.Name) {
			continue
		}
		if addresses, err := i.Addrs(); err != nil || !slices.ContainsFunc(addresses, isRoutable) {
			continue // a bridge port or a pod's veth, which is not an egress interface
		}
		mtu = min(mtu, i.MTU)
	}
	return mtu
}

// isRoutable reports whether a is a global unicast address.
func isRoutable(a net.Addr) bool {
	ip, _, err := net.ParseCIDR(a.String())
	return err == nil && ip.IsGlobalUnicast()
}

func hostRoute(a netip.Addr) net.IPNet {
	return net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}

// snapshot returns the last applied configuration and the device's stats for each peer.
func (v *VPN) snapshot() (Config, map[wgtypes.Key]peerStats, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	current, err := v.control.Device(v.name)
	if err != nil {
		return Config{}, nil, fmt.Errorf("read VPN device %s: %w", v.name, err)
	}
	views := make(map[wgtypes.Key]peerStats, len(current.Peers))
	for _, p := range current.Peers {
		views[p.PublicKey] = peerStats{
			endpoint: endpointOf(p), handshake: p.LastHandshakeTime, received: p.ReceiveBytes, sent: p.TransmitBytes,
			mtu: v.applied.MTU,
		}
	}
	return v.applied, views, nil
}

// port returns WireGuard's listening port.
func (v *VPN) port() int {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.applied.Port
}
