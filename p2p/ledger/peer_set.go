package ledger

import (
	"context"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p/ledger/voter"
)

// anchorFile stores the anchor (the last known masters) outside the replica, so that it survives corruption of the
// replica. Without it, the node would accept the ledger from any peer.
const anchorFile = "masters.json"

// peerSet tracks the voters and the peers that this node can replicate from.
type peerSet struct {
	*local
	raftNode *raftNode
	current  atomic.Pointer[anchor] // cached for the last view
	proven   sync.Map               // set of peer.ID: the masters of all verified chains
}

// loadAnchor reads and heals anchorFile. If it is lost, persistAnchor rewrites it from the replica.
func (l *local) loadAnchor() error {
	if l.anchorSpare().ReadJSON(&l.saved) != nil || l.saved.Site != l.site {
		l.saved = anchor{}
	}
	return l.anchorSpare().Heal(l.cfg.Repairs)
}

func (l *local) anchorSpare() repair.Spare {
	return repair.SpareOf(filepath.Join(l.dataDir(), anchorFile))
}

// anchor returns the latest known masters, or false if this node has never had a replica. The caller must not modify
// the list.
func (ps *peerSet) anchor() (anchor, bool) {
	view := ps.View()
	switch {
	case view.Index() < ps.saved.Index:
		return ps.saved, true
	case view.Index() > 0:
		known := ps.current.Load()
		if known == nil || known.Index != view.Index() {
			known = &anchor{Site: ps.site, Index: view.Index(), Masters: Masters(view)}
			ps.current.Store(known)
		}
		return *known, true
	case ps.genesis != nil: // a founder that has not received the first entry
		return anchor{Site: ps.site, Masters: peerIDs(ps.genesis.Masters)}, true
	}
	return anchor{Site: ps.site}, false
}

func (ps *peerSet) recordProven(proven authority) {
	for _, id := range proven.masters {
		ps.proven.Store(id, struct{}{})
	}
}

// IsProvenMaster reports whether a peer has presented a valid chain of promotions or recoveries that makes id a master.
// An outdated replica may not list id yet, and this node's token may have been rotated. The chain is then the only way
// to authenticate id. While the replica is rebuilding, the saved anchor is such a proof too.
func (ps *peerSet) IsProvenMaster(id peer.ID) bool {
	_, proven := ps.proven.Load(id)
	return proven || (ps.IsRebuilding() && slices.Contains(ps.saved.Masters, id))
}

// persistAnchor writes anchorFile whenever the masters change, until ctx is done.
func (ps *peerSet) persistAnchor(ctx context.Context) {
	written := ps.saved.Masters
	for {
		changed := ps.Changed()
		if current, _ := ps.anchor(); current.Index > 0 && !slices.Equal(current.Masters, written) {
			if err := ps.anchorSpare().WriteJSON(current); err != nil {
				ps.cfg.Log.Debug("failed to save list of masters", "error", err) // Status reports a full disk
			} else {
				written = current.Masters
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// Voters returns the Raft voters, which are the best peers for proposals and follower streams. A voter reads them from
// the Raft configuration, other nodes from the anchor.
func (ps *peerSet) Voters() []peer.ID {
	var out []peer.ID
	if v := ps.raftNode.currentVoter(); v != nil {
		for _, s := range v.Servers() {
			if p, ok := voter.PeerOf(s.ID); ok && s.Suffrage == raft.Voter {
				out = append(out, p)
			}
		}
		return out
	}
	known, _ := ps.anchor()
	return slices.Clone(known.Masters)
}

// sitePeers returns the voters, followed by the connected peers that claim to belong to this site. Until the
// node has a replica, it returns only [Config.AdmittedBy] if that peer is connected.
func (ps *peerSet) sitePeers() []peer.ID {
	out := ps.Voters()
	_, hasAnchor := ps.anchor()
	for _, p := range ps.cfg.Host.Peers() {
		if !hasAnchor && p.ID == ps.cfg.AdmittedBy {
			return []peer.ID{p.ID}
		}
		if p.Info.Site == ps.site.ID && !slices.Contains(out, p.ID) {
			out = append(out, p.ID)
		}
	}
	return slices.DeleteFunc(out, func(p peer.ID) bool { return p == ps.self() })
}

// members returns the sitePeers that are voters or members. With an empty replica it returns all of them.
func (ps *peerSet) members() []peer.ID {
	voters, view := ps.Voters(), ps.View()
	return slices.DeleteFunc(ps.sitePeers(), func(id peer.ID) bool {
		return view.Index() > 0 && !slices.Contains(voters, id) && !IsMember(view, id)
	})
}

// upstreams returns the peers to replicate from. A voter uses only the coordinator, which learns of commits first, and
// the coordinator uses none. A voter that stays leaderless may have been removed while offline, which Raft never
// reports to it, so it uses the same peers as a follower.
func (ps *peerSet) upstreams() []peer.ID {
	v := ps.raftNode.currentVoter()
	if v == nil {
		return ps.sitePeers()
	}
	c, ok := v.Coordinator()
	switch {
	case ok && c == ps.self():
		return nil
	case ok:
		return []peer.ID{c}
	case v.IsLeaderless():
		return ps.sitePeers()
	}
	return nil
}

// isKnownMaster reports whether the anchor or the Raft configuration lists id as a master.
func (ps *peerSet) isKnownMaster(id peer.ID) bool {
	known, _ := ps.anchor()
	return slices.Contains(known.Masters, id) || slices.Contains(ps.Voters(), id)
}
