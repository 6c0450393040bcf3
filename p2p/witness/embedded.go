package witness

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"time"

	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p/identity"
)

// EmbeddedPort is the port of the witness that is embedded in a master. It differs from [Port] because the same machine
// may run a witness for other sites, which listens on all addresses.
const EmbeddedPort = 4851

// OpenEmbedded opens the witness that one of the masters hosts when the site has no external one. It has no roster and
// no incarnation, and serves only clients that sign with its own key.
func OpenEmbedded(dir string, secret []byte, repairs repair.Journal, log *slog.Logger) (*Server, error) {
	store, err := OpenVoteStore(dir, time.Now, repairs)
	if err != nil {
		return nil, err
	}
	return &Server{Store: store, Log: log, key: EmbeddedKey(secret)}, nil
}

// EmbeddedKey derives the key of the embedded witness from a secret that all masters share.
func EmbeddedKey(secret []byte) *identity.Identity {
	var key *identity.Identity
	seed, err := hkdf.Key(sha256.New, secret, nil, "muster witness key", ed25519.SeedSize)
	if err == nil {
		key, err = identity.FromSeed(seed)
	}
	if err != nil {
		panic(fmt.Sprint("derive key: ", err)) // only for another length
	}
	return key
}

// EmbeddedSpec returns the [Spec] of the embedded witness at address (HOST:PORT).
func EmbeddedSpec(secret []byte, address string) (Spec, error) {
	return NewSpec(EmbeddedKey(secret), address)
}
