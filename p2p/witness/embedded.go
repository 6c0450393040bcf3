package witness

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"time"

	"github.com/muster-edge/muster/internal/repair"
)

// EmbeddedPort is the port of the witness that is embedded in a master. It differs from [Port] because the same machine
// may run a witness for other sites, which listens on all addresses.
const EmbeddedPort = 4851

// OpenEmbedded opens the witness that one of the masters hosts when the site has no external one. Its key is derived
// from a secret that all masters share.
func OpenEmbedded(dir string, secret []byte, repairs repair.Journal, log *slog.Logger) (*Server, error) {
	store, err := OpenVoteStore(dir, time.Now, repairs)
	if err != nil {
		return nil, err
	}
	return &Server{Store: store, Log: log, id: deriveIdentity(secret)}, nil
}

// EmbeddedSpec returns the [Spec] of the embedded witness at address (HOST:PORT).
func EmbeddedSpec(secret []byte, address string) (Spec, error) {
	return deriveIdentity(secret).spec(address)
}

func deriveIdentity(secret []byte) identity {
	return identity{Seed: deriveKey(secret, "key", ed25519.SeedSize), Pass: deriveKey(secret, "pass", fieldLen)}
}

func deriveKey(secret []byte, what string, length int) []byte {
	key, err := hkdf.Key(sha256.New, secret, nil, "muster witness "+what, length)
	if err != nil {
		panic(fmt.Sprint("derive key: ", err)) // only if length is too large
	}
	return key
}
