package vip

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/muster-edge/muster/node/controller/network/iface"
	lease "github.com/muster-edge/muster/roles/vip"
)

const (
	// The address is announced announcements times, announceInterval apart, in case a frame is lost.
	announcements    = 3
	announceInterval = 500 * time.Millisecond
	// refreshInterval is how often a holder probes for other devices, and then announces the address again to refresh
	// the tables of switches.
	refreshInterval = time.Minute
	// retryInterval is how soon a failed removal is repeated, or a probe that kept the address from being assigned.
	retryInterval = time.Second
)

// target is where the address belongs while this node has the lease. link is empty if it has none.
type target struct {
	address netip.Addr
	link    string
	carrier bool
	losses  uint64 // of carrier
}

// assigner makes the kernel agree with the lease. It is not safe for concurrent use.
type assigner struct {
	kernel Kernel
	log    *slog.Logger
	probes sync.WaitGroup
	probed chan probeResult // holds the result of the one probe in flight

	assignment
}

// assignment is the state of one claim's address on one link.
type assignment struct {
	claim uint64
	target

	isProbing bool
	nextProbe time.Time
	isFree    bool             // a probe has found no other device
	rival     net.HardwareAddr // the device that answered the last probe
	err       error            // of the last probe or assignment

	assigned bool
	isStuck  bool        // the address could not be removed
	applied  lease.Lease // the lease at the last assignment
	expiry   time.Time   // of the address's lifetime; zero if it is permanent

	toAnnounce   int
	nextAnnounce time.Time
}

type probeResult struct {
	claim uint64
	target
	rival net.HardwareAddr
	err   error
}

// sync assigns, renews or removes the address. After an error, the address may still be assigned without a lease.
func (a *assigner) sync(ctx context.Context, to target, l lease.Lease) error {
	if to.link == "" || !l.IsHeld() {
		to = target{}
		l = lease.Lease{}
	}
	isSame := l.Claim == a.claim && to.address == a.address && to.link == a.link
	isReconnected := to.carrier && to != a.target
	// No voter confirms a permanent lease. While the link was down, a recovery may have given the address away.
	if !isSame || (isReconnected && l.Permanent) {
		err := a.remove()
		a.isStuck = err != nil
		if err != nil {
			return err
		}
		a.assignment = assignment{claim: l.Claim, target: to, isProbing: a.isProbing}
	}
	if isReconnected { // the link may lead elsewhere now, and the network manager may have cleared it
		a.refresh()
		a.reannounce()
	}
	a.target = to
	now := time.Now()
	if a.isProbeWanted() && !now.Before(a.nextProbe) {
		a.startProbe(ctx)
	}
	if a.isFree && l != a.applied {
		a.assign(l)
	}
	if a.assigned && a.toAnnounce > 0 && !now.Before(a.nextAnnounce) {
		a.toAnnounce = a.toAnnounce - 1
		a.nextAnnounce = now.Add(announceInterval)
		if err := a.kernel.Announce(a.link, a.address); err != nil {
			a.log.Debug("cannot announce the virtual IP", "error", err)
		}
	}
	return nil
}

// nextSync returns when sync is next due, or the zero time.
func (a *assigner) nextSync() (next time.Time) {
	if a.isStuck {
		return time.Now().Add(retryInterval)
	}
	if a.isProbeWanted() {
		next = a.nextProbe
	}
	if a.assigned && a.toAnnounce > 0 {
		next = earliest(next, a.nextAnnounce)
	}
	return next
}

func (a *assigner) isProbeWanted() bool { return a.carrier && !a.isProbing }

// refresh makes the next sync assign the address again.
func (a *assigner) refresh() { a.applied = lease.Lease{} }

// reannounce makes the next syncs announce the address.
func (a *assigner) reannounce() { a.toAnnounce, a.nextAnnounce = announcements, time.Now() }

// adopt takes over the address that the previous process left under a permanent lease.
func (a *assigner) adopt(to target, l lease.Lease) {
	a.assignment = assignment{claim: l.Claim, target: to, isFree: true, assigned: true}
}

func (a *assigner) startProbe(ctx context.Context) {
	a.isProbing = true
	result := probeResult{claim: a.claim, target: a.target}
	a.probes.Go(func() {
		result.rival, result.err = a.kernel.Probe(ctx, result.link, result.address)
		a.probed <- result
	})
}

// finishProbe processes a result from a.probed. A device that appears later does not displace the address: the clients'
// service would only be worse.
func (a *assigner) finishProbe(r probeResult) {
	a.isProbing = false
	if r.claim != a.claim || r.target != a.target {
		return
	}
	a.rival = r.rival
	a.nextProbe = time.Now().Add(refreshInterval)
	switch {
	case a.isFree:
		a.toAnnounce = max(a.toAnnounce, 1)
	case r.rival != nil || r.err != nil:
		a.err = r.err
		a.nextProbe = time.Now().Add(retryInterval)
	default:
		a.isFree = true
	}
}

// assign extends the address's lifetime as far as the lease allows.
func (a *assigner) assign(l lease.Lease) {
	seconds, expiry := currentLifetime(l)
	a.applied = l
	switch isPermanent := a.assigned && a.expiry.IsZero(); {
	case seconds == 0 && isPermanent:
		a.err = a.remove()
	case seconds == 0, !l.Permanent && !expiry.After(a.expiry):
	default:
		a.err = a.kernel.Assign(a.link, a.address, func() int {
			seconds, expiry = currentLifetime(l) // the lease may have ended during a stall
			return seconds
		})
		if a.err != nil || seconds == 0 {
			return
		}
		if !a.assigned {
			a.reannounce()
		}
		a.assigned = true
		a.expiry = expiry
	}
}

// currentLifetime returns the lifetime that a lease allows now, and when that ends. expiry is zero if it is permanent.
func currentLifetime(l lease.Lease) (seconds int, expiry time.Time) {
	if l.Permanent {
		return iface.Permanent, time.Time{}
	}
	now := time.Now()
	seconds = l.Lifetime(now)
	return seconds, now.Add(time.Duration(seconds) * time.Second)
}

func (a *assigner) remove() error {
	if !a.assigned {
		return nil
	}
	if err := a.kernel.Remove(a.address); err != nil {
		return err
	}
	a.assigned = false
	return nil
}

// earliest returns the earlier of two times, of which a zero one means never.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}
