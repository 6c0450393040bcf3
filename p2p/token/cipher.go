package token

import (
	"crypto/cipher"
	"crypto/rand"
	"errors"

	"golang.org/x/crypto/chacha20poly1305"
)

// ErrDecrypt means that something was sealed by another network, for another use or in another context, or is damaged.
var ErrDecrypt = errors.New("sealed by another network")

// Cipher closes what only nodes of one network may read, for one use.
type Cipher struct{ aead cipher.AEAD }

// Cipher returns the one for the use that label names.
func (n Network) Cipher(label string) Cipher {
	key := n.Key(label)
	aead, err := chacha20poly1305.NewX(key[:])
	if err != nil {
		panic("p2p: XChaCha20-Poly1305 with 32 bytes of key: " + err.Error())
	}
	return Cipher{aead}
}

// Seal returns a nonce and plain, sealed with it. Only who names the same context can open it.
func (c Cipher) Seal(plain, context []byte) []byte {
	nonce := make([]byte, c.aead.NonceSize(), c.aead.NonceSize()+len(plain)+c.aead.Overhead())
	rand.Read(nonce)
	return c.aead.Seal(nonce, nonce, plain, context)
}

// Open returns what Seal was given, or ErrDecrypt.
func (c Cipher) Open(sealed, context []byte) ([]byte, error) {
	if len(sealed) < c.aead.NonceSize() {
		return nil, ErrDecrypt
	}
	nonce, ciphertext := sealed[:c.aead.NonceSize()], sealed[c.aead.NonceSize():]
	plain, err := c.aead.Open(nil, nonce, ciphertext, context)
	if err != nil {
		return nil, ErrDecrypt
	}
	return plain, nil
}
