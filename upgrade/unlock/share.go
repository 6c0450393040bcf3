package unlock

import (
	"crypto/ecdh"
	"crypto/hpke"
	"errors"
	"slices"
)

// sealedSize is the size of a share that is sealed to somebody: a key of 32 bytes, the share, and a checksum.
const sealedSize = 32 + secretSize + 16

// sealInfo says why a share is sealed, and for which two machines. It opens for nothing else. So nobody hands in a share
// that belongs to another machine as his own.
func sealInfo(of string, owner, holder id) []byte {
	return slices.Concat([]byte("muster unlock "+of+" v1"), owner[:], holder[:])
}

const (
	purposeStored   = "kept"     // by the holder, though it lies on the owner's disk
	purposeReturned = "returned" // to the owner
)

func sealShare(to *ecdh.PublicKey, purpose, share []byte) ([]byte, error) {
	public, err := hpke.NewDHKEMPublicKey(to)
	if err != nil {
		return nil, err
	}
	return hpke.Seal(public, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), purpose, share)
}

func openShare(with *ecdh.PrivateKey, purpose, sealed []byte) ([]byte, error) {
	private, err := hpke.NewDHKEMPrivateKey(with)
	if err != nil {
		return nil, err
	}
	share, err := hpke.Open(private, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), purpose, sealed)
	if err == nil && len(share) != secretSize {
		return nil, errors.New("a share has a wrong size")
	}
	return share, err
}
