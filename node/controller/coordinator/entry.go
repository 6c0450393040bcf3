package coordinator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// entry finds out whether machines let others in after their restart, as they did before it. An image may bring a
// firewall that lets nobody in. By its own word such a machine is well, for whatever it asks others is answered.
type entry struct {
	opens func(context.Context, netip.Addr) bool
	open  map[string]bool // the machines that let this one in when they got their turn
}

// before looks at the machines that are about to get their turn.
func (e *entry) before(ctx context.Context, at map[roles.NodeID]netip.Addr, made []rollout.Decision) {
	for _, d := range made {
		if turn, is := d.(rollout.GrantLease); is {
			e.open[turn.ID] = e.opens(ctx, at[roles.NodeID(turn.ID)])
		}
	}
}

// after takes the machines that let nobody in any more for ill, so that their turn goes on and no other machine tries
// their image. It says what a person can do. While the site goes back to the image before, they may go, too.
func (e *entry) after(ctx context.Context, at map[roles.NodeID]netip.Addr, view rollout.Site) (said []string) {
	for _, m := range view.Machines {
		lease := view.State.Leases[m.ID]
		back := lease.Started && m.CompletedFence == lease.Fence && m.HealthyFor > 0
		if !back || !e.open[m.ID] || view.State.Undo || e.opens(ctx, at[roles.NodeID(m.ID)]) {
			continue
		}
		m.HealthyFor, m.UnhealthyReason = 0, "it lets no other machine in"
		said = append(said, fmt.Sprintf("%s lets no other machine in since it restarted into %s: a firewall there drops what comes "+
			"by muster0; `muster rollout undo` takes the image back", m.Name, m.Running.Version))
	}
	return said
}

const (
	kubeletPort = 10250
	openTime    = 2 * time.Second
)

// kubeletOpens tells whether packets to a machine's kubelet arrive, which the API server and metrics need.
func kubeletOpens(ctx context.Context, address netip.Addr) bool {
	d := net.Dialer{Timeout: openTime}
	c, err := d.DialContext(ctx, "tcp", netip.AddrPortFrom(address, kubeletPort).String())
	if err == nil {
		_ = c.Close() // nothing was said
	}
	return err == nil || errors.Is(err, unix.ECONNREFUSED)
}
