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

// others knows who decides, and whom this node can ask for the decisions.
type others struct {
	*local
	seat    *seat
	saved   anchor                 // from anchorFile when the ledger was opened; without masters if there was none
	current atomic.Pointer[anchor] // of the latest view that was asked for
	proven  sync.Map               // of peer.ID: the masters of all chains that were verified
}

func newOthers(own *local, s *seat) *others {
	o := &others{local: own, seat: s}
	text, err := durable.ReadBounded(o.anchorPath(), 64<<10)
	if err != nil || json.Unmarshal(text, &o.saved) != nil || o.saved.Site != own.site {
		o.saved = anchor{} // keepAnchor writes it from the copy
	}
	return o
}

func (o *others) anchorPath() string { return filepath.Join(dataDir(o.cfg.Dir, o.site), anchorFile) }

// anchor returns the latest masters that this node knows, and false on a node that has never had a copy. Its list is
// shared.
func (o *others) anchor() (anchor, bool) {
	view := o.View()
	switch {
	case view.Index() < o.saved.Index:
		return o.saved, true
	case view.Index() > 0:
		known := o.current.Load()
		if known == nil || known.Index != view.Index() {
			known = &anchor{Site: o.site, Index: view.Index(), Masters: Masters(view)}
			o.current.Store(known)
		}
		return *known, true
	case o.genesis != nil: // a founder before the first decision reached it
		return anchor{Site: o.site, Masters: peersOf(o.genesis.Masters)}, true
	}
	return anchor{Site: o.site}, false
}

func (o *others) noteProven(proven authority) {
	for _, id := range proven.masters {
		o.proven.Store(id, struct{}{})
	}
}

// IsProvenMaster reports whether a peer has shown a valid chain that makes id a master. This node's own copy may not
// know id yet, and may hold a token that id no longer uses. The chain is then the only ground for admitting it.
func (o *others) IsProvenMaster(id peer.ID) bool {
	_, proven := o.proven.Load(id)
	return proven
}

// keepAnchor writes anchorFile whenever the masters change, until ctx ends.
func (o *others) keepAnchor(ctx context.Context) {
	written := o.saved.Masters
	for {
		changed := o.Changed()
		if now, _ := o.anchor(); now.Index > 0 && !slices.Equal(now.Masters, written) {
			if err := durable.WriteJSON(o.anchorPath(), now); err != nil {
				o.cfg.Log.Debug("cannot save the list of masters", "error", err) // Status reports a full disk
			} else {
				written = now.Masters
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
func (o *others) Voters() []peer.ID {
	var out []peer.ID
	if v := o.seat.voting(); v != nil {
		for _, s := range v.Servers() {
			if p, ok := voter.PeerOf(s.ID); ok && s.Suffrage == raft.Voter {
				out = append(out, p)
			}
		}
		return out
	}
	known, _ := o.anchor()
	return slices.Clone(known.Masters)
}

// peers returns the voters, and then the connected peers that claim to be of this site.
func (o *others) peers() []peer.ID {
	out := o.Voters()
	for _, p := range o.cfg.Host.Peers() {
		if p.Greeting.Site == o.site.ID && !slices.Contains(out, p.ID) {
			out = append(out, p.ID)
		}
	}
	return slices.DeleteFunc(out, func(p peer.ID) bool { return p == o.self() })
}

// members returns those of peers that are voters or members. An empty copy knows no members, and returns all.
func (o *others) members() []peer.ID {
	voters, view := o.Voters(), o.View()
	return slices.DeleteFunc(o.peers(), func(id peer.ID) bool {
		return view.Index() > 0 && !slices.Contains(voters, id) && !IsMember(view, id)
	})
}

// following returns whom a node's copy is fed by: on a voter the coordinator alone, since only it knows first what is
// committed; nil if this node is it. A voter that hears no coordinator for long may have lost its seat while it was
// away, which nobody tells it through Raft: it asks like a follower (S12).
func (o *others) following() []peer.ID {
	v := o.seat.voting()
	if v == nil {
		return o.peers()
	}
	c, ok := v.Coordinator()
	switch {
	case ok && c == o.self():
		return nil
	case ok:
		return []peer.ID{c}
	case v.Forlorn():
		return o.peers()
	}
	return nil
}

// knowsMaster tells whether a node was a master as far as this one has heard.
func (o *others) knowsMaster(id peer.ID) bool {
	known, _ := o.anchor()
	return slices.Contains(known.Masters, id) || slices.Contains(o.Voters(), id)
}
