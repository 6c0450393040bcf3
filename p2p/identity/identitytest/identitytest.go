// Package identitytest makes identities for tests that are the same in every run, so that vectors and transcripts stay.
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

// FromSeed returns the identity whose seed is 32 times that byte. It is read from a file, as a node's is, and the file
// is gone by then.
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

// PeerID returns the ID of the n-th of another row of identities, which is longer.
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
