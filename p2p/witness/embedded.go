package witness

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"time"
)

// EmbeddedPort is where a master answers for the vote of its own site. It differs from [Port], because the same machine may
// be the witness of other sites, and that witness listens on all addresses.
const EmbeddedPort = 4851

// OpenEmbedded opens the witness that a site has in one of its masters, where it has no other. All masters know its key, which
// comes of a secret that they share.
func OpenEmbedded(dir string, secret []byte, log *slog.Logger) (*Server, error) {
	store, err := OpenVoteStore(dir, time.Now)
	if err != nil {
		return nil, err
	}
	return &Server{Store: store, Log: log, id: deriveIdentity(secret)}, nil
}

// EmbeddedSpec returns where that witness is, for its HOST:PORT.
func EmbeddedSpec(secret []byte, address string) (Spec, error) {
	return deriveIdentity(secret).spec(address)
}

func deriveIdentity(secret []byte) identity {
	derive := func(what string, length int) []byte {
		key, err := hkdf.Key(sha256.New, secret, nil, "muster witness "+what, length)
		if err != nil {
			panic(fmt.Sprint("derive a key: ", err)) // only of one that is too long
		}
		return key
	}
	return identity{Seed: derive("key", ed25519.SeedSize), Pass: derive("pass", fieldLen)}
}
