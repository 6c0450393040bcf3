package token

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
)

// SiteKey is a public key that is derived from a token, in hexadecimal. With it, a laptop that has no token recognises
// the machines of a site that it has never contacted. It does not depend on the network_id.
type SiteKey string

// SiteKey returns the token's site key.
func (t Token) SiteKey() SiteKey {
	return SiteKey(hex.EncodeToString(t.sitePrivateKey().Public().(ed25519.PublicKey)))
}

// ProveSite returns the proof that a machine has the token. site is its site's ID, or "" if it has none yet. The proof
// is useless to any other machine, because a connection authenticates the machine's ID.
func (t Token) ProveSite(machine, site string) []byte {
	return ed25519.Sign(t.sitePrivateKey(), siteStatement(machine, site))
}

// Verify reports whether proof is from [Token.ProveSite] with the same arguments.
func (k SiteKey) Verify(machine, site string, proof []byte) bool {
	key, err := hex.DecodeString(string(k))
	return err == nil && len(key) == ed25519.PublicKeySize && ed25519.Verify(key, siteStatement(machine, site), proof)
}

// Tag returns the name under which the site's machines register with relays. It proves nothing.
func (k SiteKey) Tag() string {
	sum := sha256.Sum256([]byte("muster site tag v1" + k))
	return hex.EncodeToString(sum[:16])
}

func (t Token) sitePrivateKey() ed25519.PrivateKey {
	seed := t.Network("").Key("site key")
	return ed25519.NewKeyFromSeed(seed[:])
}

func siteStatement(machine, site string) []byte {
	return appendField(appendField([]byte("muster site proof v1"), []byte(machine)), []byte(site))
}
