package coordinator

import (
	"context"
	"net/netip"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// ingressCheck verifies that a machine still accepts inbound connections after a restart. A new image may contain a
// firewall that blocks them. Such a machine reports itself healthy, because its outbound requests succeed.
type ingressCheck struct {
	probe        func(context.Context, netip.Addr) bool
	wasReachable map[string]bool // the machines that were reachable when they got their lease
}

// recordBaseline probes the machines that are about to be granted a lease.
func (c *ingressCheck) recordBaseline(ctx context.Context, addresses map[roles.NodeID]netip.Addr, decisions []rollout.Decision) {
	for _, d := range decisions {
		if grant, ok := d.(rollout.GrantLease); ok {
			c.wasReachable[grant.ID] = c.probe(ctx, addresses[roles.NodeID(grant.ID)])
		}
	}
}

// verify marks machines that no longer accept connections as unhealthy, so that they keep their lease and no other
// machine tries the image. It returns a warning for each. The check is skipped during a site rollback, so that they can
// roll back too.
func (c *ingressCheck) verify(
	ctx context.Context, addresses map[roles.NodeID]netip.Addr, view rollout.Input,
) (warnings condition.List) {
	for _, m := range view.Machines {
		lease := view.State.Leases[m.ID]
		completed := lease.Started && m.CompletedFence == lease.Fence && m.HealthyFor > 0
		needsProbe := completed && c.wasReachable[m.ID] && !view.State.Undo
		if !needsProbe || c.probe(ctx, addresses[roles.NodeID(m.ID)]) {
			continue
		}
		m.HealthyFor, m.UnhealthyReason = 0, condition.NodeBlocksIngress.New("node", m.ID, "image", m.Running.Version)
		warnings = append(warnings, m.UnhealthyReason)
	}
	return warnings
}
