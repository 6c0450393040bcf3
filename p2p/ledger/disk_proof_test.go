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
		d := roles.Disk{Seal: []byte("seal"), Proof: make([]byte, 64)}
		d.Sign, err = key.PublicKey.Bytes()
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
		"another signing key":     {Sign: other.Sign, Seal: own.Seal, Proof: own.Proof},
		"another sealing key":     {Sign: own.Sign, Seal: []byte("other"), Proof: own.Proof},
		"no proof":                {Sign: own.Sign, Seal: own.Seal},
		"a proof of zeros":        {Sign: own.Sign, Seal: own.Seal, Proof: make([]byte, 64)},
		"a malformed signing key": {Sign: own.Sign[1:], Seal: own.Seal, Proof: own.Proof},
	} {
		require.False(t, proofs{}.HoldsLock("a", d), name)
	}
}
