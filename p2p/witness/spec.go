package witness

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/base32"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/p2p/identity"
)

// Port is the default port of `muster relay`, which is the witness. It passes nearly every firewall and HTTP proxy.
const Port = 443

const fingerprintLen = 16 // bytes

var specEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// Spec is the address and public key of one of the two services of `muster relay`: witness1-KEY@HOST:PORT for
// p2p.witness, and relay1-KEY@HOST:PORT for p2p.relays. It is not secret.
type Spec struct {
	// Address is HOST:PORT.
	Address string
	isRelay bool
	key     [fingerprintLen]byte // truncated SHA-256 of the server's public key
}

// NewSpec returns the spec of the witness with a key at HOST:PORT.
func NewSpec(key *identity.Identity, address string) (Spec, error) {
	s := specOf(key)
	s.Address = address
	return s, s.validate()
}

// specOf returns a spec without an address.
func specOf(key *identity.Identity) Spec {
	sum, _ := fingerprint(key.Ed25519().Public()) // fails only for other types of key
	return Spec{key: sum}
}

// ParseSpec parses a witness spec.
func ParseSpec(text string) (Spec, error) { return Spec{}.parse(text) }

// ParseRelaySpec parses a relay spec.
func ParseRelaySpec(text string) (Spec, error) { return Spec{isRelay: true}.parse(text) }

// Relay returns the spec of the relay that shares a server with the witness s.
func (s Spec) Relay() Spec {
	s.isRelay = true
	return s
}

// Witness returns the spec of the same server's witness.
func (s Spec) Witness() Spec {
	s.isRelay = false
	return s
}

func (s Spec) service() string {
	if s.isRelay {
		return "relay"
	}
	return "witness"
}

func (s Spec) prefix() string { return s.service() + "1-" }

// parse parses a spec for the same service as s.
func (s Spec) parse(text string) (Spec, error) {
	rest, ok := strings.CutPrefix(strings.TrimSpace(text), s.prefix())
	if !ok {
		return Spec{}, fmt.Errorf("expected the line %s…@HOST:PORT that `muster relay add` prints", s.prefix())
	}
	var key string
	if key, s.Address, ok = strings.Cut(rest, "@"); !ok {
		return Spec{}, fmt.Errorf("missing @HOST:PORT in the %s address", s.service())
	}
	raw, err := specEncoding.DecodeString(key)
	if err != nil || len(raw) != fingerprintLen {
		return Spec{}, fmt.Errorf("the key in the %s address is incomplete; copy the address again", s.service())
	}
	copy(s.key[:], raw)
	return s, s.validate()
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

func (s Spec) String() string { return s.prefix() + s.Key() + "@" + s.Address }

// Key returns the fingerprint of the server's key, which identifies the server at any address.
func (s Spec) Key() string { return specEncoding.EncodeToString(s.key[:]) }

// HasKey reports whether public is the server's key.
func (s Spec) HasKey(public any) bool {
	key, err := fingerprint(public)
	return err == nil && key == s.key
}

func fingerprint(public any) (prefix [fingerprintLen]byte, err error) {
	der, err := x509.MarshalPKIXPublicKey(public)
	sum := sha256.Sum256(der)
	copy(prefix[:], sum[:])
	return prefix, err
}
