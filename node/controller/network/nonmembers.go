package network

import (
	"context"
	"log/slog"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

// NonMemberLimiter sees to it that there is room for members. With the token anybody can come as any number of machines, of
// which each costs this one some 0.3 MB for as long as it stays. One that is honest is let in within a second, and is a
// member then. A relay stays without a part in the site, and members behind a router come through it.
type NonMemberLimiter struct {
	Mesh interface {
		Peers() []p2p.Peer
		Disconnect(peer.ID)
	}
	// IsOverloaded tells whether this agent has little room left.
	IsOverloaded func() bool
	Log          *slog.Logger

	throttle rate.Sometimes
}

// capacityCheckInterval is how often it is looked whether there is room. In between newcomers come back, and may be let in.
const capacityCheckInterval = 5 * time.Second

// Run disconnects newcomers when there is little room left.
func (l *NonMemberLimiter) Run(context.Context, *site.Snapshot) ([]string, error) {
	l.throttle.Interval = capacityCheckInterval
	l.throttle.Do(func() {
		if !l.IsOverloaded() {
			return
		}
		disconnected := 0
		for _, p := range l.Mesh.Peers() {
			if p.Status != identity.StatusMember && !p.IsBootstrap {
				l.Mesh.Disconnect(p.ID)
				disconnected++
			}
		}
		if disconnected > 0 {
			l.Log.Warn("this agent has little room left, and has disconnected who is no member", "peers", disconnected)
		}
	})
	return nil, nil
}
