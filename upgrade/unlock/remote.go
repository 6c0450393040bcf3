package unlock

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"slices"
)

// remote is another machine, with the key that authenticates messages to and from it.
type remote struct {
	Identity
	id      id
	pairKey []byte // derived by static ECDH
}

// newRemote returns an error for an invalid identity, which a malicious member may supply.
func (s secrets) newRemote(other Identity) (remote, error) {
	if err := other.Validate(); err != nil {
		return remote{}, err
	}
	public, err := other.sealingKey()
	if err != nil {
		return remote{}, err
	}
	common, err := s.seal.ECDH(public)
	if err != nil {
		return remote{}, err
	}
	pair, err := hkdf.Key(sha256.New, common, nil, "muster unlock pair v1", secretSize)
	return remote{Identity: other, id: other.id(), pairKey: pair}, err
}

// newRemotes returns the remotes sorted by ID, omitting self, duplicates and invalid identities.
func (s secrets) newRemotes(self id, others []Identity) []remote {
	var known []remote
	for _, other := range others {
		if r, err := s.newRemote(other); err == nil && r.id != self {
			known = append(known, r)
		}
	}
	return slices.CompactFunc(sortByID(known), func(a, b remote) bool { return a.id == b.id })
}

func sortByID(machines []remote) []remote {
	slices.SortFunc(machines, func(a, b remote) int { return bytes.Compare(a.id[:], b.id[:]) })
	return machines
}

const tagSize = 16

// tag returns the MAC of text for the recipient to. An attacker who has had access to either machine can compute it, so
// it only filters out unauthenticated hosts and does not authorise a share.
func (r remote) tag(to id, text []byte) []byte {
	h := hmac.New(sha256.New, r.pairKey)
	h.Write(to[:])
	h.Write(text)
	return h.Sum(nil)[:tagSize]
}
