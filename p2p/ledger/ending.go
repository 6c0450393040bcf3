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
	// Settled sites never end by themselves.
	Settled bool `json:"settled"`
}

// Outranks tells which of two sites stands. It compares only what cannot change back: a site settles once and for all,
// and the rest was signed by its founders. So two sites never both take the other for the one that stands (history
// S31), however old their news of each other is.
func (c Claim) Outranks(o Claim) bool {
	switch {
	case c.Settled != o.Settled:
		return c.Settled
	case c.Founders != o.Founders:
		return c.Founders > o.Founders
	}
	return c.Site.ID < o.Site.ID
}

// ending is how this site ends, or that it never does.
type ending struct {
	*local
	others   *others
	proposer *proposer
}

// Claim returns what this node's copy says of its site.
func (e *ending) Claim() Claim {
	view := e.View()
	genesis, _ := view.Genesis()
	_, young := view.Get(roles.KeyYouth)
	return Claim{Site: e.site, Founders: len(genesis.Founders), Settled: view.Index() > 0 && !young}
}

// Ended returns how this site ended, if its masters have decided so.
func (e *ending) Ended() (roles.End, bool) {
	r, there, err := roles.Read[roles.End](e.View(), roles.KeyEnd)
	return r.Value, there && err == nil && e.Believes(r.Value)
}

// Believes tells whether the masters that this node knows have ended its site: those of its copy, or the founding ones,
// whom a recovery that came too late does not take that back from.
func (e *ending) Believes(end roles.End) bool {
	if end.Site != e.site.ID {
		return false
	}
	view := e.View()
	genesis, there := view.Genesis()
	if !there && e.genesis != nil {
		genesis = roles.Genesis(*e.genesis)
	}
	return counts(view, end, e.others.Voters()) || counts(view, end, peersOf(genesis.Masters))
}

// counts tells whether a majority of these masters has signed the end of their site. The signature of a master
// that was revoked or removed does not count: its key is no longer trusted.
func counts(v decisions.View, e roles.End, masters []peer.ID) bool {
	signed := 0
	for _, id := range masters {
		left := roles.IsRevoked(v, nodeID(id)) || roles.IsRemoved(v, nodeID(id))
		if !left && signedEnd(e, nodeID(id)) {
			signed++
		}
	}
	return signed > len(masters)/2
}

// SignEnd adds this master's signature to the decision to end its site, if there is one without it.
func (e *ending) SignEnd(ctx context.Context) error {
	view, self := e.View(), e.self()
	r, there, err := roles.Read[roles.End](view, roles.KeyEnd)
	if err != nil || !there || signedEnd(r.Value, nodeID(self)) || !slices.Contains(Masters(view), self) {
		return err
	}
	signature, err := e.cfg.Identity.Sign(endContext, endMessage(r.Value))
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
	if _, err := e.proposer.Propose(ctx, decisions.Txn{}.If(roles.KeyEnd, r.Index).Set(roles.KeyEnd, value)); err != nil &&
		!errors.Is(err, ErrConflict) { // another master was faster: again at the next change
		return fmt.Errorf("sign the end of site %s: %w", r.Value.Site, err)
	}
	return nil
}

// Settle says that this site never ends by itself, on the coordinator.
func (e *ending) Settle(ctx context.Context) error {
	for {
		index := e.View().IndexOf(roles.KeyYouth)
		if index == 0 {
			return nil
		}
		txn := decisions.Txn{}.If(roles.KeyYouth, index).Del(roles.KeyYouth)
		if _, err := e.proposer.Propose(ctx, txn); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// maxEnds is how many ended sites this one remembers. Whoever has the token can make up any number, so the oldest
// record is evicted for a new one.
const maxEnds = 32

// keepEnd has this site remember how the one ended that a newcomer leaves, on the coordinator.
func (e *ending) keepEnd(ctx context.Context, end roles.End) error {
	view := e.View()
	key := roles.EndedKey(end.Site)
	known, there, err := roles.Read[roles.End](view, key)
	if !there {
		known.Value = roles.End{Site: end.Site, Into: end.Into, Asked: end.Asked}
	}
	next := withSignaturesOf(known.Value, end)
	if err != nil || len(next.Signatures) == len(known.Value.Signatures) {
		return err
	}
	known.Value = next
	value, err := known.Encode()
	if err != nil {
		return err
	}
	txn := decisions.Txn{}.If(key, known.Index).Set(key, value)
	if all := view.List(roles.PrefixEnded); !there && len(all) >= maxEnds {
		oldest := slices.MinFunc(all, func(a, b roles.Entry) int { return cmp.Compare(a.Index, b.Index) })
		txn = txn.If(oldest.Key, oldest.Index).Del(oldest.Key)
	}
	_, err = e.proposer.Propose(ctx, txn)
	if errors.Is(err, ErrConflict) {
		return nil // another machine of that site has come at the same time
	}
	return err
}

// maxEndSignatures is more than a site ever has masters.
const maxEndSignatures = 9

// withSignaturesOf adds to an end what another copy of the same decision has, as far as it is genuine.
func withSignaturesOf(e, other roles.End) roles.End {
	all := maps.Clone(e.Signatures)
	if all == nil {
		all = map[roles.NodeID][]byte{}
	}
	for id, signature := range other.Signatures {
		if _, known := identity.Parse(string(id)); known && len(all) < maxEndSignatures && other.Into == e.Into &&
			signedEnd(other, id) {
			all[id] = signature
		}
	}
	e.Signatures = all
	return e
}
