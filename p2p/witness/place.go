package witness

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base32"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
)

// Port is the one on which a witness listens.
const Port = 4849

const (
	prefix  = "witness1-"
	halfLen = 16 // bytes of the fingerprint, and of the pass
)

var letters = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// Place is where a witness is, and how it is known: what `muster witness` prints, and p2p.witness takes. It looks like
// witness1-KEY.PASS@HOST:PORT. Only PASS is secret.
type Place struct {
	// Address is HOST:PORT.
	Address string
	key     [halfLen]byte // the head of the SHA-256 of the witness's public key
	pass    [halfLen]byte // who has it may open ballots
}

// ParsePlace reads the line of a witness. The error says what is wrong with it, without its secret part.
func ParsePlace(text string) (Place, error) { return parsePlace(text, true) }

// ParsePublicPlace parses witness1-KEY@HOST:PORT, a line without its pass. A client for the result can use existing
// ballots, but cannot open one.
func ParsePublicPlace(text string) (Place, error) { return parsePlace(text, false) }

func parsePlace(text string, needsPass bool) (Place, error) {
	rest, ok := strings.CutPrefix(strings.TrimSpace(text), prefix)
	if !ok {
		return Place{}, errors.New("a witness is the line that `muster witness` prints: witness1-…@HOST:PORT")
	}
	key, address, ok := strings.Cut(rest, "@")
	if !ok {
		return Place{}, errors.New("the line of the witness lacks its address: witness1-…@HOST:PORT")
	}
	p := Place{Address: address}
	key, pass, _ := strings.Cut(key, ".")
	if !decodeHalf(&p.key, key) {
		return Place{}, errors.New("the key in the witness's line is not whole: copy the line again")
	}
	if needsPass && !decodeHalf(&p.pass, pass) {
		return Place{}, errors.New("the pass in the witness's line is missing or incomplete: copy the line again")
	}
	return p, p.check()
}

// decodeHalf reports whether text is a valid key or pass, and stores it in to.
func decodeHalf(to *[halfLen]byte, text string) bool {
	raw, err := letters.DecodeString(text)
	copy(to[:], raw)
	return err == nil && len(raw) == halfLen
}

func (p Place) check() error {
	host, port, err := net.SplitHostPort(p.Address)
	if err != nil {
		return fmt.Errorf("the witness's address %q must be HOST:PORT", p.Address)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("the port of the witness's address %q must be from 1 to 65535", p.Address)
	}
	if host == "" || strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r > '~' || r == '/' }) {
		return fmt.Errorf("the witness's address %q has no name or IP address", p.Address)
	}
	if ip, err := netip.ParseAddr(host); err == nil && (ip.IsUnspecified() || ip.IsMulticast()) {
		return fmt.Errorf("nobody reaches a witness at %s: name the address of its machine", ip)
	}
	return nil
}

// String returns the line.
func (p Place) String() string {
	return prefix + letters.EncodeToString(p.key[:]) + "." + letters.EncodeToString(p.pass[:]) + "@" + p.Address
}

// identity is a witness's own, from its folder.
type identity struct {
	Seed []byte `json:"seed"` // of its Ed25519 key
	Pass []byte `json:"pass"`
}

const identityFile = "witness.json"

// openIdentity reads a witness's identity, or makes it. A damaged one is an error: a new one would make a stranger of the
// witness that all its sites know.
func openIdentity(dir string) (identity, error) {
	path := filepath.Join(dir, identityFile)
	text, err := durable.ReadBounded(path, maxFile)
	if errors.Is(err, fs.ErrNotExist) {
		id := identity{Seed: make([]byte, ed25519.SeedSize), Pass: make([]byte, halfLen)}
		_, _ = rand.Read(id.Seed) // it does not fail
		_, _ = rand.Read(id.Pass)
		return id, durable.WriteJSON(path, id)
	}
	var id identity
	if err == nil {
		if json.Unmarshal(text, &id) != nil || len(id.Seed) != ed25519.SeedSize || len(id.Pass) != halfLen {
			err = &durable.CorruptError{File: path, Reason: "a key is not whole"}
		}
	}
	if err != nil {
		return identity{}, fmt.Errorf("open the witness's identity: %w", err)
	}
	return id, nil
}

func (id identity) key() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(id.Seed) }

func (id identity) place(address string) (Place, error) {
	p := Place{Address: address}
	copy(p.pass[:], id.Pass)
	var err error
	p.key, err = fingerprint(id.key().Public())
	return p, err
}

func fingerprint(public any) (head [halfLen]byte, err error) {
	der, err := x509.MarshalPKIXPublicKey(public)
	sum := sha256.Sum256(der)
	copy(head[:], sum[:])
	return head, err
}
