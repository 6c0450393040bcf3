package unlock

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"slices"
)

// remote is another one, as this one speaks with it.
type remote struct {
	Identity
	id      id
	pairKey []byte // the key that these two have in common, without ever having spoken
}

// newRemote returns an error for an identity that nobody can speak with. It may come from a member that lies.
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

// newRemotes leaves out this machine itself, who is named twice and who cannot be spoken with. They come in the order of
// their IDs.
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

// tag proves to machine `to` that the bytes come from the other one of the pair. Whoever had one of the two boxes in his
// hands can make it, too: it keeps strangers out, and says nothing about who may have a share.
func (r remote) tag(to id, text []byte) []byte {
	h := hmac.New(sha256.New, r.pairKey)
	h.Write(to[:])
	h.Write(text)
	return h.Sum(nil)[:tagSize]
}
