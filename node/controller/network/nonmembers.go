package network

import (
	"context"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/memory"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

// NonMemberLimiter disconnects peers that are not members when the agent is low on memory. A token holder can connect
// under any number of identities, and each connection costs about 0.3 MB. An honest node becomes a member within a
// second. Relays are exempt: they never join, and members behind NAT depend on them.
type NonMemberLimiter struct {
	controller.Env

	Mesh interface {
		Peers() []p2p.Peer
		Disconnect(peer.ID)
		HasMemoryPressure() bool
	}

	throttle rate.Sometimes
}

// capacityCheckInterval is the least time between two checks. Disconnected nodes can reconnect and join meanwhile.
const capacityCheckInterval = 5 * time.Second

// Reconcile implements [controller.Reconciler].
func (l *NonMemberLimiter) Reconcile(context.Context, *site.Snapshot) (controller.Result, error) {
	l.throttle.Interval = capacityCheckInterval
	l.throttle.Do(func() {
		if !l.Mesh.HasMemoryPressure() && !memory.IsLow() {
			return
		}
		disconnected := 0
		for _, p := range l.Mesh.Peers() {
			if isNonMember(p) {
				l.Mesh.Disconnect(p.ID)
				disconnected++
			}
		}
		if disconnected > 0 {
			l.Log.Warn("low on memory, disconnected peers that are not members", "peers", disconnected)
		}
	})
	if slices.ContainsFunc(l.Mesh.Peers(), isNonMember) {
		return controller.Result{Next: 2 * capacityCheckInterval}, nil
	}
	return controller.Result{}, nil
}

func isNonMember(p p2p.Peer) bool { return p.Status != identity.StatusMember && !p.IsBootstrap }
