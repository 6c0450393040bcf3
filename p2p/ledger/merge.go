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

// Machines that bootstrap during a network partition form two sites with one token. When the sites discover each other,
// one is dissolved and its machines join the other. This is automatic only for a new site that holds no user data. All
// other cases require a user's decision.

// Claim is a site's self-description, used to decide which of two sites survives a merge.
type Claim struct {
	Site     Site `json:"site"`
	Founders int  `json:"founders"`
	// Established is set if the site must never be dissolved automatically.
	Established bool `json:"established"`
}

// Outranks reports whether c's site survives a merge with o's. It compares only properties that cannot be reversed: an
// established site stays established, and the other fields were fixed and signed at bootstrap. Two sites therefore
// never both dissolve, however stale their information about each other is.
func (c Claim) Outranks(o Claim) bool {
	switch {
	case c.Established != o.Established:
		return c.Established
	case c.Founders != o.Founders:
		return c.Founders > o.Founders
	}
	return c.Site.ID < o.Site.ID
}

// merger manages this site's merge records and its merge grace period.
type merger struct {
	*local
	peers    *peerSet
	proposer *proposer
}

// Claim returns this site's claim according to the local replica.
func (m *merger) Claim() Claim {
	view := m.View()
	genesis, _ := view.Genesis()
	established := view.Index() > 0 && !roles.MayMergeAutomatically(view)
	return Claim{Site: m.site, Founders: len(genesis.Founders), Established: established}
}

// Merged returns the record that dissolves this site, if a quorum of its masters has signed it.
func (m *merger) Merged() (roles.Merge, bool) {
	r, ok, err := roles.Read[roles.Merge](m.View(), roles.KeyMerge)
	return r.Value, ok && err == nil && m.VerifyMerge(r.Value)
}

// VerifyMerge reports whether a quorum of either the current or the initial masters has signed the dissolution of this
// site. The initial masters are accepted so that a later recovery, which changes the masters, cannot undo the merge.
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

// hasMergeQuorum reports whether a majority of masters has signed m. It ignores revoked and removed masters, whose keys
// are no longer trusted.
func hasMergeQuorum(v decisions.View, m roles.Merge, masters []peer.ID) bool {
	signed := 0
	for _, id := range masters {
		if !roles.HasLeft(v, nodeID(id)) && hasSignedMerge(m, nodeID(id)) {
			signed++
		}
	}
	return signed > len(masters)/2
}

// SignMerge adds this master's signature to the site's merge record, if there is one that lacks it.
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
		return fmt.Errorf("sign merge record of site %s: %w", r.Value.Site, err)
	}
	signatures := map[roles.NodeID][]byte{nodeID(self): signature}
	maps.Copy(signatures, r.Value.Signatures)
	r.Value.Signatures = signatures
	value, err := r.Encode()
	if err != nil {
		return err
	}
	_, err = m.proposer.Propose(ctx, decisions.Txn{}.If(roles.KeyMerge, r.Index).Set(roles.KeyMerge, value))
	if err != nil && !errors.Is(err, ErrConflict) { // after a conflict, the next change triggers a retry
		return fmt.Errorf("sign merge record of site %s: %w", r.Value.Site, err)
	}
	return nil
}

// EndMergeGracePeriod ends the site's first hour, so that it is never dissolved automatically. It runs on the
// coordinator.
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

// beginAbsorbing marks the site as established without ending its first hour. It runs on the coordinator.
func (m *merger) beginAbsorbing(ctx context.Context) error {
	for {
		grace, exists, err := roles.Read[roles.MergeGracePeriod](m.View(), roles.KeyMergeGracePeriod)
		if !exists || grace.Value.Absorbing {
			return err
		}
		grace.Value.Absorbing = true
		value, err := grace.Encode()
		if err != nil {
			return err
		}
		txn := decisions.Txn{}.If(roles.KeyMergeGracePeriod, grace.Index).Set(roles.KeyMergeGracePeriod, value)
		if _, err := m.proposer.Propose(ctx, txn); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// maxMergeRecords limits the records of absorbed sites. A token holder can forge any number, so a new record evicts the
// oldest.
const maxMergeRecords = 32

// recordMerge stores the merge record of a joining node's former site. It runs on the coordinator.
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
		return nil // another node of that site enrolled concurrently
	}
	return err
}

// maxMergeSignatures limits the signatures in a merge record. No site has that many masters.
const maxMergeSignatures = 9

// addSignatures returns m with the valid signatures from another copy of the same record added.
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
