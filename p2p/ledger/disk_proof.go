package ledger

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"math/big"

	"github.com/muster-edge/muster/roles"
)

func (proofs) HoldsLock(id roles.NodeID, d roles.Disk) bool {
	const scalarSize = 32
	key, err := ecdsa.ParseUncompressedPublicKey(elliptic.P256(), d.SigningKey)
	if err != nil || len(d.Proof) != 2*scalarSize {
		return false
	}
	digest := d.ProofDigest(id)
	r, s := new(big.Int).SetBytes(d.Proof[:scalarSize]), new(big.Int).SetBytes(d.Proof[scalarSize:])
	return ecdsa.Verify(key, digest[:], r, s)
}
