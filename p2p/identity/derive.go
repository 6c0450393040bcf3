package identity

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
)

// DeriveSeed returns the seed of a second key for the given purpose. It reveals nothing about this key.
func (i *Identity) DeriveSeed(purpose string) []byte {
	seed, _ := hkdf.Key(sha256.New, i.key.Seed(), nil, purpose, ed25519.SeedSize) // fails only for an excessive length
	return seed
}

// FromSeed returns an identity that exists only in memory.
func FromSeed(seed []byte) (*Identity, error) {
	if len(seed) != ed25519.SeedSize {
		return nil, errors.New("the seed has the wrong length")
	}
	return newIdentity("", nil, identityRecord{Seed: seed})
}
