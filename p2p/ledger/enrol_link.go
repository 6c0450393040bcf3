package ledger

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// A master verifies that a joining node is on its link by multicasting a secret there, which the node returns in its
// next request. Source addresses prove nothing, because a pod or a relayed peer appears with a member's address.
//
// The challenge is a tag that identifies the node, followed by the secret. The secret is a MAC of the node's ID and the
// time, so it is useless to another key, and the master stores nothing for a flood of requests.
const (
	linkTagSize = 16
	// linkPeriod is the least time for which a secret is valid. The most is twice that.
	linkPeriod = 30 * time.Second
	// maxLinkProofs limits the secrets in one request.
	maxLinkProofs = 8
)

// linkTag returns the prefix of the challenges for a node.
func linkTag(id peer.ID) []byte {
	sum := sha256.Sum256([]byte("muster link challenge 1" + id))
	return sum[:linkTagSize]
}

// linkVerifier creates and verifies a master's challenges.
type linkVerifier struct {
	key   [32]byte
	start time.Time // for the monotonic clock
}

func newLinkVerifier() *linkVerifier {
	v := &linkVerifier{start: time.Now()}
	rand.Read(v.key[:])
	return v
}

// secret returns the secret for a node at a time.
func (v *linkVerifier) secret(id peer.ID, at time.Time) []byte {
	mac := hmac.New(sha256.New, v.key[:])
	mac.Write(binary.BigEndian.AppendUint64(nil, uint64(at.Sub(v.start)/linkPeriod)))
	mac.Write([]byte(id))
	return mac.Sum(nil)
}

// challenge returns the packet to multicast for a node.
func (v *linkVerifier) challenge(id peer.ID) []byte {
	return append(linkTag(id), v.secret(id, time.Now())...)
}

// verify reports whether proofs contains a recent secret for the node.
func (v *linkVerifier) verify(id peer.ID, proofs [][]byte) bool {
	now := time.Now()
	current := v.secret(id, now)
	previous := v.secret(id, now.Add(-linkPeriod))
	return slices.ContainsFunc(proofs, func(proof []byte) bool {
		return hmac.Equal(proof, current) || hmac.Equal(proof, previous)
	})
}

// linkProofs collects the secrets of the challenges for one joining node.
type linkProofs struct {
	tag []byte

	mu      sync.Mutex
	secrets [][]byte
}

func (p *linkProofs) receive(packet []byte) {
	secret, isOwn := bytes.CutPrefix(packet, p.tag)
	p.mu.Lock()
	defer p.mu.Unlock()
	if isOwn && len(secret) == sha256.Size && len(p.secrets) < maxLinkProofs {
		p.secrets = append(p.secrets, bytes.Clone(secret))
	}
}

func (p *linkProofs) list() [][]byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.secrets)
}
