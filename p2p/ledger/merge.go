package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Two sites with one token come to be when machines found while they cannot see one another. When they meet, one of
// them ends and its machines join the other (histories S30 to S34). Only a site that is young and carries nothing that
// a person made ends by itself. Everything else is for an operator.

// Claim is what a site says of itself when it meets another one.
type Claim struct {
	Site     Site `json:"site"`
	Founders int  `json:"founders"`
	// Established sites never end by themselves.
	Established bool `json:"established"`
}

// Outranks tells which of two sites stands. It compares only what cannot change back: a site settles once and for all,
// and the rest was signed by its founders. So two sites never both take the other for the one that stands (history
// S31), however old their news of each other is.
func (c Claim) Outranks(o Claim) bool {
	switch {
	case c.Established != o.Established:
		return c.Established
	case c.Founders != o.Founders:
		return c.Founders > o.Founders
	}
	return c.Site.ID < o.Site.ID
}

// merger is how this site ends, or that it never does.
type merger struct {
	*local
	peers    *peerSet
	proposer *proposer
}

// Claim returns what this node's copy says of its site.
func (m *merger) Claim() Claim {
	view := m.View()
	genesis, _ := view.Genesis()
	_, inGracePeriod := view.Get(roles.KeyMergeGracePeriod)
	return Claim{Site: m.site, Founders: len(genesis.Founders), Established: view.Index() > 0 && !inGracePeriod}
}

// Merged returns how this site ended, if its masters have decided so.
func (m *merger) Merged() (roles.Merge, bool) {
	r, ok, err := roles.Read[roles.Merge](m.View(), roles.KeyMerge)
	return r.Value, ok && err == nil && m.VerifyMerge(r.Value)
}

// VerifyMerge tells whether the masters that this node knows have ended its site: those of its copy, or the founding ones,
// whom a recovery that came too late does not take that back from.
func (m *merger) VerifyMerge(merge roles.Merge) bool {
	if merge.Site != m.site.ID {
		return false
	}
	view := m.View()
	genesis, ok := view.Genesis()
	if !ok && m.genesis != nil {
		genesis = roles.Genesis(*m.genesis)
	}
	return hasMergeQuorum(view, merge, m.peers.Voters()) || hasMergeQuorum(view, merge, peerIDs(genesis.Masters))
}

// hasMergeQuorum tells whether a majority of these masters has signed the end of their site. The signature of a master
// that was revoked or removed does not count: its key is no longer trusted.
func hasMergeQuorum(v decisions.View, m roles.Merge, masters []peer.ID) bool {
	signed := 0
	for _, id := range masters {
		left := roles.IsRevoked(v, nodeID(id)) || roles.IsRemoved(v, nodeID(id))
		if !left && hasSignedMerge(m, nodeID(id)) {
			signed++
		}
	}
	return signed > len(masters)/2
}

// SignMerge adds this master's signature to the decision to end its site, if there is one without it.
func (m *merger) SignMerge(ctx context.Context) error {
	view, self := m.View(), m.self()
	r, ok, err := roles.Read[roles.Merge](view, roles.KeyMerge)
	if err != nil || !ok {
		return err
	}
	if hasSignedMerge(r.Value, nodeID(self)) || !slices.Contains(Masters(view), self) {
		return nil
	}
	signature, err := m.cfg.Identity.Sign(mergeContext, mergeSignedBytes(r.Value))
	if err != nil {
		return fmt.Errorf("sign the end of site %s: %w", r.Value.Site, err)
	}
	signatures := map[roles.NodeID][]byte{nodeID(self): signature}
	maps.Copy(signatures, r.Value.Signatures)
	r.Value.Signatures = signatures
	value, err := r.Encode()
	if err != nil {
		return err
	}
	_, err = m.proposer.Propose(ctx, decisions.Txn{}.If(roles.KeyMerge, r.Index).Set(roles.KeyMerge, value))
	if err != nil && !errors.Is(err, ErrConflict) { // another master was faster: again at the next change
		return fmt.Errorf("sign the end of site %s: %w", r.Value.Site, err)
	}
	return nil
}

// EndMergeGracePeriod says that this site never ends by itself, on the coordinator.
func (m *merger) EndMergeGracePeriod(ctx context.Context) error {
	for {
		index := m.View().IndexOf(roles.KeyMergeGracePeriod)
		if index == 0 {
			return nil
		}
		txn := decisions.Txn{}.If(roles.KeyMergeGracePeriod, index).Delete(roles.KeyMergeGracePeriod)
		if _, err := m.proposer.Propose(ctx, txn); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// maxMergeRecords is how many ended sites this one remembers. Whoever has the token can make up any number, so the oldest
// record is evicted for a new one.
const maxMergeRecords = 32

// recordMerge has this site remember how the one ended that a newcomer leaves, on the coordinator.
func (m *merger) recordMerge(ctx context.Context, merge roles.Merge) error {
	view := m.View()
	key := roles.MergedKey(merge.Site)
	known, ok, err := roles.Read[roles.Merge](view, key)
	if !ok {
		known.Value = roles.Merge{Site: merge.Site, Into: merge.Into, Manual: merge.Manual}
	}
	next := addSignatures(known.Value, merge)
	if err != nil || len(next.Signatures) == len(known.Value.Signatures) {
		return err
	}
	known.Value = next
	value, err := known.Encode()
	if err != nil {
		return err
	}
	txn := decisions.Txn{}.If(key, known.Index).Set(key, value)
	if all := view.List(roles.PrefixMerged); !ok && len(all) >= maxMergeRecords {
		oldest := slices.MinFunc(all, func(a, b roles.Entry) int { return cmp.Compare(a.Index, b.Index) })
		txn = txn.If(oldest.Key, oldest.Index).Delete(oldest.Key)
	}
	_, err = m.proposer.Propose(ctx, txn)
	if errors.Is(err, ErrConflict) {
		return nil // another machine of that site has come at the same time
	}
	return err
}

// maxMergeSignatures is more than a site ever has masters.
const maxMergeSignatures = 9

// addSignatures adds to an end what another copy of the same decision has, as far as it is genuine.
func addSignatures(m, other roles.Merge) roles.Merge {
	all := map[roles.NodeID][]byte{}
	maps.Copy(all, m.Signatures)
	for id, signature := range other.Signatures {
		wanted := other.Into == m.Into && len(all) < maxMergeSignatures
		if _, known := identity.Parse(string(id)); known && wanted && hasSignedMerge(other, id) {
			all[id] = signature
		}
	}
	m.Signatures = all
	return m
}
