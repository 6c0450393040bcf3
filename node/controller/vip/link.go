package vip

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/site"
	lease "github.com/muster-edge/muster/roles/vip"
)

const (
	// checkInterval is the least time between two checks of the LAN. It is just below the controller's period.
	checkInterval = 4 * time.Second
	// maxWorseChecks outlasts the time for which the masters disagree after the router has failed or returned.
	maxWorseChecks = 3
	// A link flaps if it has lost carrier flapCount times within flapWindow.
	flapCount  = 3
	flapWindow = 5 * time.Minute
)

// linkMonitor observes the link for the address.
type linkMonitor struct {
	target
	reach     lease.Reach
	checkedAt time.Time
	// worseChecks counts the checks in a row at which another master had better evidence.
	worseChecks int
	lostAt      []time.Time // when the recent losses of carrier were noticed
}

// observe returns the target for address. The error says why this node cannot serve it now. Any change discards the
// evidence.
func (m *linkMonitor) observe(kernel Kernel, address netip.Addr) (target, error) {
	link, err := kernel.FindLink(address)
	carrier, losses := kernel.Carrier(link)
	if link == m.link && losses > m.losses {
		m.lostAt = append(m.lostAt, slices.Repeat([]time.Time{time.Now()}, int(min(losses-m.losses, flapCount)))...)
	}
	m.lostAt = slices.DeleteFunc(m.lostAt, func(at time.Time) bool { return time.Since(at) >= flapWindow })
	if to := (target{address: address, link: link, carrier: carrier, losses: losses}); to != m.target {
		*m = linkMonitor{target: to, reach: lease.ReachUnknown, checkedAt: time.Now(), lostAt: m.lostAt}
	}
	if err == nil && !carrier {
		err = fmt.Errorf("%s has no carrier", link)
	}
	return m.target, err
}

func (m *linkMonitor) isFlapping() bool { return len(m.lostAt) >= flapCount }

// checkReach returns the evidence that the LAN reaches a link with carrier, and first renews it if that is due. The
// neighbours that it asks are the masters that are online, and the servers that they use.
func (m *linkMonitor) checkReach(ctx context.Context, kernel Kernel, s *site.Snapshot) lease.Reach {
	if m.isFlapping() || len(s.State.Masters()) == 1 {
		m.worseChecks = 0
		return lease.ReachUnknown
	}
	if time.Since(m.checkedAt) < checkInterval {
		return m.reach
	}
	m.checkedAt = time.Now()
	var hosts []netip.Addr
	var best lease.Reach
	for _, id := range s.State.Masters() {
		f, _ := s.LiveFacts(id)
		hosts = append(hosts, f.Addresses()...)
		best = max(best, f.VIP.Reach)
	}
	slices.SortFunc(hosts, netip.Addr.Compare)
	m.reach = kernel.Reach(ctx, m.link, slices.Compact(hosts))
	m.worseChecks++
	if m.reach >= best {
		m.worseChecks = 0
	}
	return m.reach
}
