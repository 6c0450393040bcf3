package token

import (
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"
)

// minEdgeVPNKey is the minimum length of an EdgeVPN encryption key, in characters. EdgeVPN generates 43, or 32 in older
// versions.
const minEdgeVPNKey = 16

// edgeVPNToken holds the names and keys of an EdgeVPN network. Its intervals and sizes only tune EdgeVPN, and do not
// affect the derivation.
type edgeVPNToken struct {
	OTP struct {
		DHT struct {
			Key string `yaml:"key"`
		} `yaml:"dht"`
		Crypto struct {
			Key string `yaml:"key"`
		} `yaml:"crypto"`
	} `yaml:"otp"`
	Room       string `yaml:"room"`
	Rendezvous string `yaml:"rendezvous"`
	MDNS       string `yaml:"mdns"`
	// EdgeVPN writes this line last. There is no checksum, so its presence is the only evidence that the token is not
	// truncated.
	MaxMessageSize string `yaml:"max_message_size"`
}

// parseEdgeVPNToken parses EdgeVPN's base64-encoded YAML. It derives one secret from the keys in a fixed order, so the
// YAML's order and style do not matter.
func parseEdgeVPNToken(s string) (Token, error) {
	raw, err := base64.StdEncoding.Strict().DecodeString(s)
	if err != nil {
		if strings.HasPrefix(s, "b3Rw") { // "otp", the start of EdgeVPN's YAML
			return Token{}, &Error{"EdgeVPN encoding", "invalid base64; a character is missing or mistyped"}
		}
		return Token{}, &Error{
			"prefix", "must start with " + tokenPrefix + " or be an EdgeVPN token; create one with " +
				"`muster token generate`",
		}
	}
	var y edgeVPNToken
	if err := yaml.Unmarshal(raw, &y); err != nil {
		// yaml's error would quote the token.
		return Token{}, &Error{"EdgeVPN YAML", "cannot be parsed; the token is truncated or not an EdgeVPN token"}
	}
	keys := []struct{ path, value string }{
		{"otp.dht.key", y.OTP.DHT.Key},
		{"otp.crypto.key", y.OTP.Crypto.Key},
		{"room", y.Room},
		{"rendezvous", y.Rendezvous},
		{"mdns", y.MDNS},
	}
	var canonical []byte
	for _, k := range keys {
		if k.value == "" {
			return Token{}, &Error{"EdgeVPN key " + k.path, "is missing"}
		}
		canonical = appendField(appendField(canonical, []byte(k.path)), []byte(k.value))
	}
	if y.MaxMessageSize == "" {
		return Token{}, &Error{"EdgeVPN key max_message_size", "is missing; the token is truncated"}
	}
	if n := len(y.OTP.Crypto.Key); n < minEdgeVPNKey {
		return Token{}, &Error{
			"EdgeVPN key otp.crypto.key",
			fmt.Sprintf("too short (%d characters, minimum %d)", n, minEdgeVPNKey),
		}
	}
	secret, err := hkdf.Extract(sha256.New, canonical, []byte("muster edgevpn token v1"))
	if err != nil {
		panic("p2p: HKDF-Extract with SHA-256: " + err.Error())
	}
	return Token{secret: secret, edgeVPN: s}, nil
}
