package ledger

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

func TestHoldsLock_BindsBothKeysToOneNode(t *testing.T) {
	signed := func(id roles.NodeID) roles.Disk {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
		d := roles.Disk{SealingKey: []byte("seal"), Proof: make([]byte, 64)}
		d.SigningKey, err = key.PublicKey.Bytes()
		require.NoError(t, err)
		digest := d.ProofDigest(id)
		r, s, err := ecdsa.Sign(rand.Reader, key, digest[:])
		require.NoError(t, err)
		r.FillBytes(d.Proof[:32])
		s.FillBytes(d.Proof[32:])
		return d
	}
	own, other := signed("a"), signed("b")
	require.True(t, proofs{}.HoldsLock("a", own))
	for name, d := range map[string]roles.Disk{
		"another node's record":   other,
		"another signing key":     {SigningKey: other.SigningKey, SealingKey: own.SealingKey, Proof: own.Proof},
		"another sealing key":     {SigningKey: own.SigningKey, SealingKey: []byte("other"), Proof: own.Proof},
		"no proof":                {SigningKey: own.SigningKey, SealingKey: own.SealingKey},
		"a proof of zeros":        {SigningKey: own.SigningKey, SealingKey: own.SealingKey, Proof: make([]byte, 64)},
		"a malformed signing key": {SigningKey: own.SigningKey[1:], SealingKey: own.SealingKey, Proof: own.Proof},
	} {
		require.False(t, proofs{}.HoldsLock("a", d), name)
	}
}
