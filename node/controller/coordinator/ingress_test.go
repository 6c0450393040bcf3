package coordinator

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestIngressCheck_MarksUnreachableNodeUnhealthy(t *testing.T) {
	at := map[roles.NodeID]netip.Addr{"w1": netip.MustParseAddr("10.1.0.2"), "w2": netip.MustParseAddr("10.1.0.3")}
	shut := map[netip.Addr]bool{at["w2"]: true}
	e := ingressCheck{wasReachable: map[string]bool{}, probe: func(_ context.Context, a netip.Addr) bool { return !shut[a] }}
	e.recordBaseline(t.Context(), at, []rollout.Decision{rollout.MarkStaged{}, rollout.GrantLease{ID: "w1"}, rollout.GrantLease{ID: "w2"}})
	shut[at["w1"]] = true
	verify := func(completed uint64, undo bool) (healthy map[string]bool, msg condition.List) {
		lease := rollout.Lease{Fence: 7, Subject: rollout.Subject{Kind: rollout.KindUpgrade}, Started: true}
		view := rollout.Input{State: rollout.State{Undo: undo, Leases: map[string]rollout.Lease{"w1": lease, "w2": lease}}}
		for _, id := range []string{"m1", "w1", "w2"} {
			view.Machines = append(view.Machines, &rollout.Machine{
				ID: id, Name: id, HealthyFor: time.Second, CompletedFence: completed, Running: rollout.Image{Version: "v2"},
			})
		}
		msg, healthy = e.verify(t.Context(), at, view), map[string]bool{}
		for _, m := range view.Machines {
			healthy[m.ID] = m.HealthyFor > 0
		}
		return healthy, msg
	}
	healthy, msg := verify(0, false)
	require.Equal(t, map[string]bool{"m1": true, "w1": true, "w2": true}, healthy, "they are about to restart")
	require.Empty(t, msg)

	healthy, msg = verify(7, false)
	require.Equal(t, map[string]bool{"m1": true, "w1": false, "w2": true}, healthy, "w2 never accepted inbound traffic")
	require.Equal(t, condition.NodeBlocksIngress.New("node", "w1", "image", "v2").List(), msg)

	healthy, _ = verify(7, true)
	require.True(t, healthy["w1"], "it could not go back")
}
