// Package signingkey stores the private key that signs bundles. It has cosign's default type, ECDSA with P-256, in an
// unencrypted PKCS #8 file, which `cosign import-key-pair` accepts.
package signingkey

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"

	"github.com/muster-edge/muster/internal/durable"
)

const maxFileSize = 16 << 10

// Read reads a key. Its errors never quote the file.
func Read(file string) (*ecdsa.PrivateKey, error) {
	text, err := durable.ReadFileLimit(file, maxFileSize)
	if err != nil {
		return nil, err
	}
	if block, _ := pem.Decode(text); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes) // nil on failure
		if key, isECDSA := parsed.(*ecdsa.PrivateKey); isECDSA && key.Curve == elliptic.P256() {
			return key, nil
		}
	}
	return nil, fmt.Errorf("%s is not an unencrypted P-256 key in PKCS #8 format. For any other key, use `cosign sign`", file)
}

// ReadOrCreate is like [Read], but generates the key if the file is missing. The directory must exist.
func ReadOrCreate(file string) (*ecdsa.PrivateKey, error) {
	if key, err := Read(file); !errors.Is(err, fs.ErrNotExist) {
		return key, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return key, durable.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600)
}

// PublicPEM returns the public half in the format of cosign.pub.
func PublicPEM(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKIXPublicKey(key.Public())
	return pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), err
}
