package identity_test

import (
	"encoding/hex"
	"testing"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

func idOfKey(t *testing.T, hexKey string) peer.ID {
	raw, err := hex.DecodeString(hexKey)
	require.NoError(t, err)
	key, err := crypto.UnmarshalEd25519PublicKey(raw)
	require.NoError(t, err)
	id, err := peer.IDFromPublicKey(key)
	require.NoError(t, err)
	return id
}

func requireRejected(t *testing.T, id peer.ID) {
	t.Helper()
	_, err := identity.PublicKey(id)
	require.ErrorIs(t, err, identity.ErrInvalidID)
	_, ok := identity.Parse(id.String())
	require.False(t, ok)
}

func TestPublicKey_RejectsKeysThatCannotBeSealedTo(t *testing.T) {
	for name, key := range map[string]string{
		"order 1":                "0100000000000000000000000000000000000000000000000000000000000000",
		"order 1, negative zero": "0100000000000000000000000000000000000000000000000000000000000080",
		"order 1, unreduced":     "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
		"order 2":                "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
		"order 4":                "0000000000000000000000000000000000000000000000000000000000000000",
		"order 4, unreduced":     "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
		"order 8":                "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
		"order 8, other":         "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
		"not on the curve":       "0200000000000000000000000000000000000000000000000000000000000000",
	} {
		t.Run(name, func(t *testing.T) { requireRejected(t, idOfKey(t, key)) })
	}
}

func TestPublicKey_RejectsOtherEncodingsOfAKey(t *testing.T) {
	id := identitytest.PeerID(t, 1)
	key, err := identity.PublicKey(id)
	require.NoError(t, err)
	for name, other := range map[string]peer.ID{
		"unknown field":    identitytest.Padded(id, 1),
		"reordered fields": peer.ID("\x00\x24\x12\x20" + string(key) + "\x08\x01"),
		"repeated field":   peer.ID("\x00\x26\x08\x01\x08\x01\x12\x20" + string(key)),
		"overlong varint":  peer.ID("\x00\x25\x08\x81\x00\x12\x20" + string(key)),
	} {
		t.Run(name, func(t *testing.T) {
			_, err := other.ExtractPublicKey()
			require.NoError(t, err, "libp2p accepts it")
			requireRejected(t, other)
		})
	}
}

func TestParse_RejectsAnIDWithoutAKey(t *testing.T) {
	hashed, err := peer.Decode("QmYyQSo1c1Ym7orWxLYvCrM2EmxFTANf8wXmmE7DWjhx5N")
	require.NoError(t, err)
	requireRejected(t, hashed)
}

func TestVerify_RejectsTheSignatureOfASmallOrderKey(t *testing.T) {
	id, signature := identitytest.SmallOrder()
	require.ErrorIs(t, identity.Verify(id, "test", []byte("any message"), signature), identity.ErrInvalidID)
}

func BenchmarkParse(b *testing.B) {
	text := identitytest.PeerID(b, 1).String()
	for b.Loop() {
		if _, ok := identity.Parse(text); !ok {
			b.Fatal("a valid ID was rejected")
		}
	}
}
