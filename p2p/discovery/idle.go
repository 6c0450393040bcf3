package discovery

import (
	"context"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

const (
	// idleTimeout is how long nobody has used a connection that is closed for it, and idleCheckInterval how
	// often that is looked at.
	idleTimeout       = 30 * time.Second
	idleCheckInterval = 10 * time.Second
)

// closeIdleLoop is the one place where a connection ends that works. Members that are far from each other meet while they
// found a site or join it, or because one asked for the other; what they have to say is said soon. Both ends look, and
// both see the same streams.
func (d *Discovery) closeIdleLoop(ctx context.Context) {
	ticker := time.NewTicker(idleCheckInterval)
	defer ticker.Stop()
	since := map[peer.ID]time.Time{}
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-ticker.C:
			for _, p := range d.idlePeers(since, now) {
				d.log.Debug("close a connection that nobody uses", "peer", p.String())
				d.host.Disconnect(p)
			}
		}
	}
}

// idlePeers returns the members that are far and whose connections nobody has used for idleTimeout. since holds
// since when that is so.
func (d *Discovery) idlePeers(since map[peer.ID]time.Time, now time.Time) (idle []peer.ID) {
	topology := d.topology()
	// Without a hub these connections are all that gossip has.
	hub := slices.ContainsFunc(topology.Hubs(), d.paths.IsSameSite)
	for _, connected := range d.host.Peers() {
		p := connected.ID
		// A node that is of no site yet, or of another generation, chooses other neighbours. It would dial again.
		reachableViaHub := hub && topology.IsIndirect(p) && d.paths.IsSameSite(p)
		if !reachableViaHub || d.dialer.isRequested(p) || d.paths.IsInUse(p) {
			delete(since, p)
			continue
		}
		if _, known := since[p]; !known {
			since[p] = now
		}
		if now.Sub(since[p]) >= idleTimeout {
			delete(since, p)
			idle = append(idle, p)
		}
	}
	return idle
}
