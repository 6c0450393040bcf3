package imageshare

import (
	"context"
	"net/netip"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/roles"
)

// LAN reports which addresses are on this machine's local networks. Traffic to any other address may be metered.
type LAN interface {
	IsLocal(netip.Addr) bool
}

// Peers are the other members of the site, as sources of image data.
type Peers struct {
	Site      controller.SnapshotSource
	LAN       LAN
	Host      *p2p.Host
	Discovery interface{ RequestConn(peer.ID) }
}

// Swarm implements [Mesh].
func (p Peers) Swarm() (Swarm, error) {
	s, err := p.Site.Snapshot()
	if err != nil {
		return Swarm{}, err
	}
	return swarmOf(s, p.LAN.IsLocal), nil
}

// Open implements [Mesh]. If the member is not connected, Open fails and requests a connection for the next attempt.
func (p Peers) Open(ctx context.Context, id roles.NodeID) (Stream, error) {
	to, err := site.PeerOf(id)
	if err != nil {
		return nil, err
	}
	s, err := p.Host.Open(ctx, to, Protocol)
	if err != nil {
		p.Discovery.RequestConn(to)
		return nil, err
	}
	return s, nil
}

// NextImage returns the image that a master on this machine's LAN fetches for the next rollout, or the zero value.
func (p Peers) NextImage(s *site.Snapshot) site.NextImage {
	next, _ := nextImage(s, p.LAN.IsLocal)
	return next
}
