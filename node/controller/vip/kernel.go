package vip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/controller/network/iface"
	lease "github.com/muster-edge/muster/roles/vip"
	"github.com/muster-edge/muster/vpn"
)

// Kernel is this machine's network stack. Its methods are safe for concurrent use.
type Kernel interface {
	// FindLink returns the link for the address, or why this machine must not assign it.
	FindLink(address netip.Addr) (string, error)
	// Carrier reports whether a link has carrier, and how often it has lost it.
	Carrier(link string) (up bool, losses uint64)
	// Reach asks the link's IPv4 router and then hosts, until one responds. It waits [lease.ProbeDuration] for each.
	Reach(ctx context.Context, link string, hosts []netip.Addr) lease.Reach
	// Probe returns the MAC address of another device that has the address, or nil after [lease.ProbeDuration].
	Probe(ctx context.Context, link string, address netip.Addr) (net.HardwareAddr, error)
	// Assign adds or renews the address. See [iface.AddVIP] for lifetime.
	Assign(link string, address netip.Addr, lifetime func() (seconds int)) error
	Announce(link string, address netip.Addr) error
	Remove(address netip.Addr) error
	// Inherited returns the address that an earlier process assigned permanently, or the zero value.
	Inherited() (netip.Addr, error)
}

// Linux implements [Kernel].
type Linux struct {
	// Interface is the link for the address. If it is empty, the link whose network contains the address is used.
	Interface string
}

var errGateway = errors.New("it is the address of this machine's router")

// FindLink implements [Kernel]. A probe would not protect a router that boots more slowly than the masters.
func (l Linux) FindLink(address netip.Addr) (string, error) {
	if IsGateway(address) {
		return "", errGateway
	}
	return iface.FindLink(l.Interface, address)
}

// IsGateway reports whether this machine has an IPv4 route through address.
func IsGateway(address netip.Addr) bool {
	routes, _ := vpn.LocalRoutes() // the node's facts report the error
	return slices.ContainsFunc(routes, func(r vpn.Route) bool { return r.Via == address })
}

// Carrier implements [Kernel].
func (Linux) Carrier(link string) (up bool, losses uint64) {
	return iface.HasCarrier(link), iface.CarrierLosses(link)
}

// Reach implements [Kernel].
func (Linux) Reach(ctx context.Context, link string, hosts []netip.Addr) lease.Reach {
	responds := func(host netip.Addr) bool { return iface.Responds(ctx, link, host, lease.ProbeDuration) }
	routes, _ := vpn.LocalRoutes() // the node's facts report the error
	switch {
	case slices.ContainsFunc(routes, func(r vpn.Route) bool { return r.To.Bits() == 0 && responds(r.Via) }):
		return lease.ReachRouter
	case slices.ContainsFunc(hosts, responds):
		return lease.ReachNeighbour
	}
	return lease.ReachUnknown
}

// Probe implements [Kernel].
func (Linux) Probe(ctx context.Context, link string, address netip.Addr) (net.HardwareAddr, error) {
	const ignoreOtherProbes = true // the lease decides between masters
	holder, err := iface.FindHolder(ctx, link, address, ignoreOtherProbes, lease.ProbeDuration)
	if errors.Is(err, iface.ErrNotEthernet) {
		return nil, process.Sleep(ctx, lease.ProbeDuration) // the previous holder's lifetime may not have ended
	}
	return holder, err
}

// Assign implements [Kernel].
func (Linux) Assign(link string, address netip.Addr, lifetime func() (seconds int)) error {
	return iface.AddVIP(link, address, lifetime)
}

// Announce implements [Kernel].
func (Linux) Announce(link string, address netip.Addr) error { return iface.Announce(link, address) }

// Remove implements [Kernel].
func (Linux) Remove(address netip.Addr) error { return iface.RemoveVIP(address) }

// Inherited implements [Kernel].
func (Linux) Inherited() (netip.Addr, error) { return iface.PermanentVIP() }
