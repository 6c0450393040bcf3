package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/membership"
)

const (
	// dhcpTimeout is how long a link with a carrier and no address waits for DHCP.
	dhcpTimeout = 30 * time.Second
	// restoredProbeInterval is how often a restored address is probed for use by another machine.
	restoredProbeInterval = time.Minute
	// duplicateProbeInterval is how often assigned addresses are probed for duplicates. Each probe broadcasts three
	// packets.
	duplicateProbeInterval = 10 * time.Minute
)

// DHCPFallback restores a link's previous address while DHCP fails, and detects duplicate addresses. After a power cut,
// the router may stay down or boot later than the site. An address is restored only if no peer is reachable, and is
// released as soon as the link gets another.
type DHCPFallback struct {
	controller.Env

	Path      string // the file with the last address of each link
	Addresses *LocalAddresses
	// Gossip holds nil until this node has joined gossip.
	Gossip *atomic.Pointer[membership.Membership]

	unaddressedSince  time.Time // since when a link has had no address, with no peer reachable
	lastRestoredProbe time.Time // when a restored address was last probed

	lastDuplicateProbe time.Time       // when the assigned addresses were last probed
	assigned           []iface.Address // the addresses at that probe
	duplicates         condition.List  // found by that probe
}

// Reconcile implements [controller.Reconciler].
func (f *DHCPFallback) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	current, err := iface.Addresses()
	if err != nil {
		return controller.Result{}, err
	}
	own, err := f.Addresses.Interfaces().All()
	if err != nil {
		return controller.Result{}, err
	}
	// Skip single-IP prefixes, which are floating addresses that move between machines.
	current = slices.DeleteFunc(current, func(x iface.Address) bool {
		return x.Prefix.IsSingleIP() || !slices.Contains(own, x.Prefix)
	})
	previous, err := readLastAddresses(f.Path)
	if err != nil {
		f.Log.Warn("cannot read the previous IP addresses", "error", err)
	}
	assigned := slices.DeleteFunc(slices.Clone(current), func(x iface.Address) bool { return x.Restored })
	if err := saveLastAddresses(f.Path, previous, assigned); err != nil {
		return controller.Result{}, err
	}
	conditions, err := f.releaseRestored(ctx, current, assigned)
	if err == nil {
		err = f.detectDuplicates(ctx, assigned)
	}
	conditions = append(conditions, f.duplicates...)

	unaddressed := slices.DeleteFunc(previous, func(x iface.Address) bool {
		return isCovered(current, x) || !iface.HasCarrier(x.Link)
	})
	if len(assigned) > 0 && (!s.OnMesh || s.IsSingleNode()) {
		// In a single-node or off-mesh site, the absence of peers does not indicate a network failure. Restore only the
		// node's Kubernetes address.
		known := f.Addresses.Underlay(f.Addresses.Interfaces().Selected(own))
		unaddressed = slices.DeleteFunc(unaddressed, func(x iface.Address) bool { return x.Prefix.Addr() != known })
	}
	if len(unaddressed) == 0 || (s.OnMesh && f.seesPeer()) {
		f.unaddressedSince = time.Time{}
		return controller.Result{Conditions: conditions}, err
	}
	if f.unaddressedSince.IsZero() {
		f.unaddressedSince = time.Now()
	}
	left := dhcpTimeout - time.Since(f.unaddressedSince)
	for _, x := range unaddressed {
		if left > 0 {
			conditions = append(conditions, condition.DHCPPending.New(
				"interface", x.Link, "address", x.Prefix.Addr(), "remaining", left.Round(time.Second)))
			continue
		}
		taken, restoreErr := f.restore(ctx, x)
		conditions, err = append(conditions, taken...), errors.Join(err, restoreErr)
	}
	return controller.Result{Conditions: conditions}, err
}

func (f *DHCPFallback) seesPeer() bool {
	gossip := f.Gossip.Load()
	return gossip != nil && len(gossip.Alive()) > 1
}

// releaseRestored releases each restored address that an assigned one has replaced, or that another machine uses.
func (f *DHCPFallback) releaseRestored(ctx context.Context, current, assigned []iface.Address) (condition.List, error) {
	var conditions condition.List
	probeDue := time.Since(f.lastRestoredProbe) >= restoredProbeInterval
	for _, x := range current {
		if !x.Restored {
			continue
		}
		reason := "the interface has another address"
		release := isCovered(assigned, x)
		if !release && probeDue {
			f.lastRestoredProbe = time.Now()
			holder, err := iface.FindHolder(ctx, x.Link, x.Prefix.Addr(), true, iface.StandardProbe)
			if err != nil {
				return conditions, err
			}
			release, reason = holder != nil, "another machine uses the address"
		}
		if !release {
			conditions = append(conditions,
				condition.DHCPFallbackActive.New("interface", x.Link, "address", x.Prefix.Addr()))
			continue
		}
		if err := iface.Release(x); err != nil {
			return conditions, err
		}
		f.Event("uplink", fmt.Sprintf("interface %s released its fallback address %s", x.Link, x.Prefix), reason)
	}
	return conditions, nil
}

// detectDuplicates probes for other machines that use one of this machine's addresses, which causes intermittent
// connection loss on both.
func (f *DHCPFallback) detectDuplicates(ctx context.Context, assigned []iface.Address) error {
	interval := duplicateProbeInterval
	if len(f.duplicates) > 0 || !slices.Equal(f.assigned, assigned) {
		interval = restoredProbeInterval
	}
	if time.Since(f.lastDuplicateProbe) < interval {
		return nil
	}
	f.lastDuplicateProbe, f.assigned, f.duplicates = time.Now(), assigned, nil
	for _, x := range assigned {
		if !iface.HasCarrier(x.Link) {
			continue
		}
		holder, err := iface.FindHolder(ctx, x.Link, x.Prefix.Addr(), true, iface.StandardProbe)
		if err != nil {
			return err
		}
		if holder != nil {
			f.duplicates = append(f.duplicates,
				condition.DuplicateAddress.New("interface", x.Link, "mac", holder, "address", x.Prefix.Addr()))
		}
	}
	return nil
}

// restore assigns a previous address again, unless another machine uses it.
func (f *DHCPFallback) restore(ctx context.Context, x iface.Address) (condition.List, error) {
	address := x.Prefix.Addr()
	holder, err := iface.FindHolder(ctx, x.Link, address, false, iface.StandardProbe)
	if err != nil {
		return nil, err
	}
	if holder != nil {
		return condition.DHCPFallbackFailed.New("interface", x.Link, "address", address).List(), nil
	}
	if err := iface.Restore(x); err != nil {
		return nil, err
	}
	f.lastRestoredProbe = time.Now()
	f.Log.Warn("no DHCP lease; restoring the previous address",
		"address", x.Prefix, "interface", x.Link)
	f.Event("uplink", fmt.Sprintf("interface %s restored its previous address %s", x.Link, x.Prefix), "no DHCP lease")
	f.Changed()
	return nil, iface.Announce(x.Link, address)
}

// isCovered reports whether all has an address on x's link, or on another link in the same network, where x would add a
// conflicting route.
func isCovered(all []iface.Address, x iface.Address) bool {
	return hasLink(all, x.Link) ||
		slices.ContainsFunc(all, func(y iface.Address) bool { return y.Prefix.Overlaps(x.Prefix) })
}

func hasLink(all []iface.Address, link string) bool {
	return slices.ContainsFunc(all, func(x iface.Address) bool { return x.Link == link })
}

func readLastAddresses(path string) ([]iface.Address, error) {
	var all []iface.Address
	if err := durable.ReadJSON(path, &all); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return slices.DeleteFunc(all, func(x iface.Address) bool {
		return !x.Prefix.IsValid() || !x.Prefix.Addr().Is4()
	}), nil
}

// saveLastAddresses persists the current address of each link. A link without one keeps its previous entry.
func saveLastAddresses(path string, previous, assigned []iface.Address) error {
	after := slices.DeleteFunc(slices.Clone(previous), func(x iface.Address) bool { return hasLink(assigned, x.Link) })
	for _, x := range assigned {
		if !hasLink(after, x.Link) { // one for each link: the first is the source address
			after = append(after, x)
		}
	}
	slices.SortFunc(after, func(x, y iface.Address) int { return cmp.Compare(x.Link, y.Link) })
	if slices.Equal(previous, after) {
		return nil
	}
	if err := durable.WriteJSON(path, after); err != nil {
		return fmt.Errorf("save the current IP addresses: %w", err)
	}
	return nil
}
