package clock

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

const (
	// networkStateFile has a line NTP=, in which systemd-networkd lists the servers of all links.
	networkStateFile = "/run/systemd/netif/state"
	// maxDHCPServers limits the time that servers which do not respond add to a run.
	maxDHCPServers = 3
	// queryInterval is the time between two queries, and the head start of the configured servers and the masters.
	queryInterval = time.Minute
)

// consultDHCP corrects a clock that follows nobody with a server from DHCP, and returns the clock's new state.
func (c *Controller) consultDHCP(ctx context.Context, s *site.Snapshot, current state) (state, error) {
	servers := c.dhcpServers()
	if len(servers) == 0 {
		return current, nil
	}
	reading, err := c.Host.Read(ctx, true)
	if err != nil {
		return current, err
	}
	if reading.Following || reading.Stopped || reading.isTrusted() {
		return current, nil
	}
	server, offset := c.queryFirst(ctx, servers)
	// A node that reboots must not bring the LAN's time into the site.
	hasConfirmedMaster := c.hasOtherMaster(s, func(f site.Facts) bool { return rank(f.ClockStratum) == confirmed })
	switch {
	case !server.IsValid():
		return current, nil
	case !current.WasConfirmed && !hasConfirmedMaster:
		if offset.Abs() > tolerance {
			return c.step(ctx, current, server, offset)
		}
		current.Rank = plausible
	}
	return current, c.correctDrift(ctx, server.String(), offset)
}

// step sets the clock. Unlike after other jumps it is then plausible, so that masters with worse clocks follow it
// instead of undoing the step.
func (c *Controller) step(ctx context.Context, current state, server netip.Addr, offset time.Duration) (state, error) {
	if err := c.Host.Step(ctx, offset); err != nil {
		return current, fmt.Errorf("set the clock from %s: %w", server, err)
	}
	c.Log.Warn("set the clock from DHCP's time server", "server", server, "offset", offset)
	return state{Rank: plausible, BootTime: current.BootTime.Add(offset)}, nil
}

// queryFirst returns the first server that responds, if any, and how far it is ahead.
func (c *Controller) queryFirst(ctx context.Context, servers []netip.Addr) (netip.Addr, time.Duration) {
	for _, server := range servers {
		offset, err := c.Host.Query(ctx, server)
		if err == nil {
			return server, offset
		}
		c.Log.Debug("cannot query DHCP's time server", "server", server, "error", err)
	}
	return netip.Addr{}, 0
}

func (c *Controller) dhcpServers() (servers []netip.Addr) {
	text, _ := os.ReadFile(c.Root + networkStateFile) // absent until networkd has started
	for line := range strings.Lines(string(text)) {
		list, found := strings.CutPrefix(line, "NTP=")
		if !found {
			continue
		}
		for word := range strings.FieldsSeq(list) {
			if address, err := netip.ParseAddr(word); err == nil && address.IsGlobalUnicast() {
				servers = append(servers, address)
			}
		}
	}
	return servers[:min(len(servers), maxDHCPServers)]
}

// hasOtherMaster reports whether another master serves a clock, and has matching facts.
func (c *Controller) hasOtherMaster(s *site.Snapshot, matches func(site.Facts) bool) bool {
	return c.HasMesh && slices.ContainsFunc(s.State.Masters(), func(id roles.NodeID) bool {
		facts, _ := s.LiveFacts(id)
		return id != s.Self && matches(facts)
	})
}
