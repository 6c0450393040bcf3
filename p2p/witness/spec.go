package witness

import (
	"crypto/ed25519"
	"crypto/hmac"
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
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
)

// Port is the default port of `muster relay`, the standalone witness. It passes nearly every firewall and HTTP proxy.
const Port = 443

// fieldLen is the length of the fingerprint and of the pass, in bytes.
const fieldLen = 16

var specEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// Spec is the address and credentials of one of the two services of `muster relay`, which prints both:
// witness1-KEY.PASS@HOST:PORT for p2p.witness, and relay1-KEY.PASS@HOST:PORT for p2p.relays. Only PASS is secret.
type Spec struct {
	// Address is HOST:PORT.
	Address string
	isRelay bool
	key     [fieldLen]byte // truncated SHA-256 of the server's public key
	pass    [fieldLen]byte // authorizes creating vote states, or registering with the relay
}

// ParseSpec parses a witness spec. Errors never include the pass.
func ParseSpec(text string) (Spec, error) { return Spec{}.parse(text, true) }

// ParsePublicSpec parses witness1-KEY@HOST:PORT, a spec without its pass. A client for the result can use existing vote
// states, but cannot create one.
func ParsePublicSpec(text string) (Spec, error) { return Spec{}.parse(text, false) }

// ParseRelaySpec parses a relay spec. Errors never include the pass.
func ParseRelaySpec(text string) (Spec, error) { return Spec{isRelay: true}.parse(text, true) }

// ParsePublicRelaySpec parses relay1-KEY@HOST:PORT, which is all that a user needs.
func ParsePublicRelaySpec(text string) (Spec, error) { return Spec{isRelay: true}.parse(text, false) }

// Relay returns the spec of the relay that shares a server with the witness s. Workers and unencrypted rescue files
// hold it, so the witness's pass cannot be computed from its pass.
func (s Spec) Relay() Spec {
	relay := Spec{Address: s.Address, isRelay: true, key: s.key}
	copy(relay.pass[:], deriveKey(s.pass[:], "relay pass", fieldLen))
	return relay
}

func (s Spec) service() string {
	if s.isRelay {
		return "relay"
	}
	return "witness"
}

func (s Spec) prefix() string { return s.service() + "1-" }

// parse parses a spec for the same service as s.
func (s Spec) parse(text string, needsPass bool) (Spec, error) {
	rest, ok := strings.CutPrefix(strings.TrimSpace(text), s.prefix())
	if !ok {
		return Spec{}, fmt.Errorf("expected the line %s…@HOST:PORT that `muster relay` prints", s.prefix())
	}
	var key string
	if key, s.Address, ok = strings.Cut(rest, "@"); !ok {
		return Spec{}, fmt.Errorf("missing @HOST:PORT in the %s address", s.service())
	}
	key, pass, _ := strings.Cut(key, ".")
	if !decodeField(&s.key, key) {
		return Spec{}, fmt.Errorf("the key in the %s address is incomplete; copy the address again", s.service())
	}
	if needsPass && !decodeField(&s.pass, pass) {
		return Spec{}, fmt.Errorf("the password in the %s address is missing or incomplete; copy the address again",
			s.service())
	}
	return s, s.validate()
}

// decodeField reports whether text is a valid key or pass, and stores it in to.
func decodeField(to *[fieldLen]byte, text string) bool {
	raw, err := specEncoding.DecodeString(text)
	copy(to[:], raw)
	return err == nil && len(raw) == fieldLen
}

func (s Spec) validate() error {
	host, port, err := net.SplitHostPort(s.Address)
	if err != nil {
		return fmt.Errorf("address %q must be HOST:PORT", s.Address)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("address %q must have a port from 1 to 65535", s.Address)
	}
	if host == "" || strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r > '~' || r == '/' }) {
		return fmt.Errorf("address %q has no valid host", s.Address)
	}
	if ip, err := netip.ParseAddr(host); err == nil && (ip.IsUnspecified() || ip.IsMulticast()) {
		return fmt.Errorf("%s is not a unicast address; use the address of the relay's machine", ip)
	}
	return nil
}

// String returns the spec, including its secret pass.
func (s Spec) String() string {
	return s.prefix() + s.Key() + "." + specEncoding.EncodeToString(s.pass[:]) + "@" + s.Address
}

// Public returns the spec without its pass.
func (s Spec) Public() string { return s.prefix() + s.Key() + "@" + s.Address }

// Key returns the fingerprint of the server's key, which identifies the server at any address.
func (s Spec) Key() string { return specEncoding.EncodeToString(s.key[:]) }

// HasKey reports whether public is the server's key.
func (s Spec) HasKey(public any) bool {
	key, err := fingerprint(public)
	return err == nil && key == s.key
}

// ProvePass returns the HMAC-SHA256 of message under the pass.
func (s Spec) ProvePass(message []byte) []byte {
	mac := hmac.New(sha256.New, s.pass[:])
	mac.Write(message)
	return mac.Sum(nil)
}

// identity is a witness's key and pass, as stored in its state directory.
type identity struct {
	Seed []byte `json:"seed"` // of its Ed25519 key
	Pass []byte `json:"pass"` // pass 1
	// Passes are the numbers of the accepted passes. None means pass 1.
	Passes []int `json:"passes,omitempty"`
}

// passes returns the accepted passes, the newest first. Later passes are derived from the key, so that a backup of the
// identity stays valid, and a dropped pass can be accepted again for a site that missed its replacement.
func (id identity) passes() (all [][]byte) {
	if len(id.Passes) == 0 {
		return [][]byte{id.Pass}
	}
	for _, number := range slices.Backward(slices.Sorted(slices.Values(id.Passes))) {
		if number == 1 {
			all = append(all, id.Pass)
		} else {
			all = append(all, deriveKey(id.Seed, "pass "+strconv.Itoa(number), fieldLen))
		}
	}
	return all
}

func (id identity) accepts(pass []byte) bool {
	return slices.ContainsFunc(id.passes(), func(own []byte) bool { return hmac.Equal(own, pass) })
}

const identityFile = "witness.json"

// openIdentity loads or creates a witness's identity. A corrupt file without a spare is an error, because no site would
// recognise a new identity.
func openIdentity(dir string, repairs repair.Journal) (identity, error) {
	file := repair.SpareOf(filepath.Join(dir, identityFile))
	if m := file.Compare(); m != nil && m.WasWritten {
		if id, isValid := parseIdentity(m.Found); isValid { // the operator has restored a backup
			return id, file.Keep(m.Found)
		}
	}
	text, err := file.Read()
	if errors.Is(err, fs.ErrNotExist) {
		id := identity{Seed: make([]byte, ed25519.SeedSize), Pass: make([]byte, fieldLen)}
		_, _ = rand.Read(id.Seed) // never fails
		_, _ = rand.Read(id.Pass)
		return id, id.save(dir)
	}
	id, isValid := parseIdentity(text)
	if err == nil && !isValid {
		err = &durable.CorruptError{File: file.File, Reason: "missing or truncated key"}
	}
	if err != nil {
		return identity{}, fmt.Errorf("open witness identity: %w", err)
	}
	_ = file.Heal(repairs) // a relay works on a full disk
	return id, nil
}

func parseIdentity(text []byte) (id identity, isValid bool) {
	err := json.Unmarshal(text, &id)
	return id, err == nil && len(id.Seed) == ed25519.SeedSize && len(id.Pass) == fieldLen
}

func (id identity) save(dir string) error {
	text, err := json.Marshal(id)
	if err != nil {
		return err
	}
	file := repair.SpareOf(filepath.Join(dir, identityFile))
	if err := file.Write(text); err != nil {
		return err
	}
	return file.Keep(text)
}

func (id identity) key() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(id.Seed) }

func (id identity) spec(address string) (Spec, error) {
	s := Spec{Address: address}
	copy(s.pass[:], id.passes()[0])
	var err error
	s.key, err = fingerprint(id.key().Public())
	return s, err
}

func fingerprint(public any) (head [fieldLen]byte, err error) {
	der, err := x509.MarshalPKIXPublicKey(public)
	sum := sha256.Sum256(der)
	copy(head[:], sum[:])
	return head, err
}
