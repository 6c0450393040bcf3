package clock

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// protectionConfig makes chronyd ignore offsets above maxChange, never step, and change the clock's rate by at most
// 500 ppm. See chrony.conf(5). A larger limit would add up, because it applies to each poll.
const protectionConfig = "maxchange 1 0 -1\nmakestep 1 0\nmaxdrift 500\n"

const (
	// maxChange is the largest offset of a protected clock that chronyd corrects by itself.
	maxChange = time.Second
	// maxSlew limits the correction per query. It adds up to 14 seconds a day, and a poor crystal drifts by 9.
	maxSlew = 10 * time.Millisecond
	// maxDrift is the largest offset that counts as drift.
	maxDrift = time.Minute
)

// Source is one of chronyd's time sources.
type Source struct {
	Address    string // an IP address, or the name of a reference clock
	Stratum    int
	Offset     time.Duration // how far it is ahead of the system clock
	IsSelected bool
	// IsAuthenticated means that it uses NTS or a symmetric key, or is a reference clock of this machine.
	IsAuthenticated bool
}

// isAdminReference reports whether an admin has made the source the site's reference. WireGuard authenticates a master,
// and one that follows a server has at least stratum 2.
func (c *Controller) isAdminReference(s *site.Snapshot, source Source) bool {
	return c.HasMesh && source.Stratum == 1 && slices.ContainsFunc(s.State.Masters(), func(id roles.NodeID) bool {
		return s.State.Addresses[id].String() == source.Address
	})
}

// consultServers handles the offsets that chronyd leaves alone, and returns the clock's new state.
func (c *Controller) consultServers(ctx context.Context, s *site.Snapshot, current state) (state, error) {
	c.rejected = nil
	if !current.IsProtected {
		return c.consultDHCP(ctx, s, current)
	}
	var selected Source
	for _, source := range c.Host.Sources(ctx) {
		if source.Offset.Abs() > tolerance && (source.IsAuthenticated || c.isAdminReference(s, source)) {
			if err := c.Host.Step(ctx, source.Offset); err != nil {
				return current, fmt.Errorf("set the clock from %s: %w", source.Address, err)
			}
			c.Log.Warn("set the clock from an authenticated source", "server", source.Address, "offset", source.Offset)
			current.BootTime = current.BootTime.Add(source.Offset) // not a jump, so the clock stays protected
			c.applied = nil                                        // the restart discards the samples from before the step
			return current, nil
		}
		if source.IsSelected {
			selected = source
		}
	}
	if selected.Offset.Abs() > maxChange {
		return current, c.correctDrift(ctx, selected.Address, selected.Offset)
	}
	return c.consultDHCP(ctx, s, current)
}

// correctDrift moves the clock a little towards a server that is ahead by offset, or rejects the server.
func (c *Controller) correctDrift(ctx context.Context, server string, offset time.Duration) error {
	if offset.Abs() > maxDrift {
		c.rejected = condition.TimeServerRejected.New("address", server, "offset", offset.Round(time.Minute)).List()
		return nil
	}
	if err := c.Host.Slew(ctx, min(max(offset, -maxSlew), maxSlew)); err != nil {
		return fmt.Errorf("correct the clock's drift: %w", err)
	}
	return nil
}
