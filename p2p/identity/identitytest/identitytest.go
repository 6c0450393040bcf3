// Package identitytest provides deterministic identities, so that test vectors and transcripts are stable.
package identitytest

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"os"
	"path/filepath"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
)

// FromSeed returns the identity whose seed is n repeated 32 times. It is loaded from a temporary file, which is removed
// before FromSeed returns.
func FromSeed(t require.TestingT, n byte) *identity.Identity {
	seed := bytes.Repeat([]byte{n}, ed25519.SeedSize)
	id := peerIDOf(t, seed)
	hw := identity.Hardware{ID: "env:" + id.String()}
	file, err := json.Marshal(map[string]any{"version": 1, "id": id, "seed": seed, "hardware": hw})
	require.NoError(t, err)

	dir, err := os.MkdirTemp("", "identity")
	require.NoError(t, err)
	defer func() { _ = os.RemoveAll(dir) }()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "identity.json"), file, 0o600))
	opened, _, err := identity.Open(dir, hw)
	require.NoError(t, err)
	return opened
}

// PeerID returns the nth ID of a sequence that is separate from, and longer than, that of [FromSeed].
func PeerID(t require.TestingT, n int) peer.ID {
	seed := make([]byte, ed25519.SeedSize)
	seed[0], seed[1] = byte(n), byte(n>>8)
	return peerIDOf(t, seed)
}

func peerIDOf(t require.TestingT, seed []byte) peer.ID {
	key, err := crypto.UnmarshalEd25519PublicKey(ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey))
	require.NoError(t, err)
	id, err := peer.IDFromPublicKey(key)
	require.NoError(t, err)
	return id
}
