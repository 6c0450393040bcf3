package coordinator

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// ingressCheck finds out whether machines let others in after their restart, as they did before it. An image may bring a
// firewall that lets nobody in. By its own word such a machine is well, for whatever it asks others is answered.
type ingressCheck struct {
	probe        func(context.Context, netip.Addr) bool
	wasReachable map[string]bool // the machines that let this one in when they got their turn
}

// recordBaseline looks at the machines that are about to get their turn.
func (c *ingressCheck) recordBaseline(ctx context.Context, addresses map[roles.NodeID]netip.Addr, decisions []rollout.Decision) {
	for _, d := range decisions {
		if grant, ok := d.(rollout.GrantLease); ok {
			c.wasReachable[grant.ID] = c.probe(ctx, addresses[roles.NodeID(grant.ID)])
		}
	}
}

// verify takes the machines that let nobody in any more for ill, so that their turn goes on and no other machine tries
// their image. It says what a person can do. While the site goes back to the image before, they may go, too.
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

const (
	kubeletPort        = 10250
	kubeletDialTimeout = 2 * time.Second
)

// isKubeletReachable tells whether packets to a machine's kubelet arrive, which the API server and metrics need.
func isKubeletReachable(ctx context.Context, address netip.Addr) bool {
	d := net.Dialer{Timeout: kubeletDialTimeout}
	c, err := d.DialContext(ctx, "tcp", netip.AddrPortFrom(address, kubeletPort).String())
	if err == nil {
		_ = c.Close() // nothing was said
	}
	return err == nil || errors.Is(err, unix.ECONNREFUSED)
}
