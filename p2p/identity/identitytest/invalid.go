package identitytest

import (
	"crypto/ed25519"
	"encoding/binary"

	"github.com/libp2p/go-libp2p/core/peer"
)

// SmallOrder returns the peer ID whose key is the curve's identity point, and a signature that Ed25519 accepts from
// that key for every message (R is the identity point, S is 0).
func SmallOrder() (id peer.ID, signature []byte) {
	signature = make([]byte, ed25519.SignatureSize)
	signature[0] = 1
	return peer.ID("\x00\x24\x08\x01\x12\x20" + string(signature[:ed25519.PublicKeySize])), signature
}

// Padded returns another peer ID for the key in id. Its protobuf has an unknown field of n bytes.
func Padded(id peer.ID, n int) peer.ID {
	const multihashHeader, unknownField = 2, 3<<3 | 2
	key := append([]byte(id)[multihashHeader:], unknownField)
	key = append(binary.AppendUvarint(key, uint64(n)), make([]byte, n)...)
	return peer.ID(append(binary.AppendUvarint([]byte{0}, uint64(len(key))), key...))
}
