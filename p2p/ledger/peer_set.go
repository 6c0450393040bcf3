package ledger

import (
	"context"
	"encoding/json"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/ledger/voter"
)

// anchorFile holds a copy of the anchor, which outlives a damaged copy of the ledger. Without it that node would accept
// the ledger from any peer.
const anchorFile = "masters.json"

// peerSet knows who decides, and whom this node can ask for the decisions.
type peerSet struct {
	*local
	raftNode *raftNode
	saved    anchor                 // from anchorFile when the ledger was opened; without masters if there was none
	current  atomic.Pointer[anchor] // of the latest view that was asked for
	proven   sync.Map               // of peer.ID: the masters of all chains that were verified
}

func newPeerSet(own *local, s *raftNode) *peerSet {
	ps := &peerSet{local: own, raftNode: s}
	data, err := durable.ReadFileLimit(ps.anchorPath(), 64<<10)
	if err != nil || json.Unmarshal(data, &ps.saved) != nil || ps.saved.Site != own.site {
		ps.saved = anchor{} // persistAnchor writes it from the copy
	}
	return ps
}

func (ps *peerSet) anchorPath() string {
	return filepath.Join(dataDir(ps.cfg.Dir, ps.site), anchorFile)
}

// anchor returns the latest masters that this node knows, and false on a node that has never had a copy. Its list is
// shared.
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
	case ps.genesis != nil: // a founder before the first decision reached it
		return anchor{Site: ps.site, Masters: peerIDs(ps.genesis.Masters)}, true
	}
	return anchor{Site: ps.site}, false
}

func (ps *peerSet) recordProven(proven authority) {
	for _, id := range proven.masters {
		ps.proven.Store(id, struct{}{})
	}
}

// IsProvenMaster reports whether a peer has shown a valid chain that makes id a master. This node's own copy may not
// know id yet, and may hold a token that id no longer uses. The chain is then the only ground for admitting it.
func (ps *peerSet) IsProvenMaster(id peer.ID) bool {
	_, proven := ps.proven.Load(id)
	return proven
}

// persistAnchor writes anchorFile whenever the masters change, until ctx ends.
func (ps *peerSet) persistAnchor(ctx context.Context) {
	written := ps.saved.Masters
	for {
		changed := ps.Changed()
		if current, _ := ps.anchor(); current.Index > 0 && !slices.Equal(current.Masters, written) {
			if err := durable.WriteJSON(ps.anchorPath(), current); err != nil {
				ps.cfg.Log.Debug("cannot save the list of masters", "error", err) // Status reports a full disk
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

// Voters returns who makes the decisions, and can take a proposal or serve the follower stream best: the Raft
// configuration on a voter, else what the copy says.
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

// sitePeers returns the voters, and then the connected peers that claim to be of this site.
func (ps *peerSet) sitePeers() []peer.ID {
	out := ps.Voters()
	for _, p := range ps.cfg.Host.Peers() {
		if p.Info.Site == ps.site.ID && !slices.Contains(out, p.ID) {
			out = append(out, p.ID)
		}
	}
	return slices.DeleteFunc(out, func(p peer.ID) bool { return p == ps.self() })
}

// members returns those of peers that are voters or members. An empty copy knows no members, and returns all.
func (ps *peerSet) members() []peer.ID {
	voters, view := ps.Voters(), ps.View()
	return slices.DeleteFunc(ps.sitePeers(), func(id peer.ID) bool {
		return view.Index() > 0 && !slices.Contains(voters, id) && !IsMember(view, id)
	})
}

// upstreams returns whom a node's copy is fed by: on a voter the coordinator alone, since only it knows first what is
// committed; nil if this node is it. A voter that hears no coordinator for long may have lost its seat while it was
// away, which nobody tells it through Raft: it asks like a follower (S12).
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

// isKnownMaster tells whether a node was a master as far as this one has heard.
func (ps *peerSet) isKnownMaster(id peer.ID) bool {
	known, _ := ps.anchor()
	return slices.Contains(known.Masters, id) || slices.Contains(ps.Voters(), id)
}
