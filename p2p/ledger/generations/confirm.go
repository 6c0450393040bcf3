package generations

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hiddeco/sshsig"
	"golang.org/x/crypto/ssh"
)

// Namespace keeps a confirmation from being valid for any other purpose. It is the -n argument of ssh-keygen -Y sign.
const Namespace = "muster-recovery"

// ErrUntrustedKey is returned by [Statement.Verify] for a signature by a key that is not trusted.
var ErrUntrustedKey = errors.New("the site does not trust the key")

// Statement is the message that is signed to confirm a recovery. It states that Node started the ledger generation in
// Site. The node is included because any other node could start a generation with the same number.
type Statement struct {
	Site Site
	Node string // peer ID
}

// String returns the signed text without its final newline, which echo adds.
func (s Statement) String() string {
	return fmt.Sprintf("site=%s generation=%s node=%s", s.Site.ID, Format(s.Site.Generation), s.Node)
}

// Sign returns a confirmation in OpenSSH's binary SSHSIG format (PROTOCOL.sshsig).
func (s Statement) Sign(key ed25519.PrivateKey) ([]byte, error) {
	signer, err := ssh.NewSignerFromKey(key)
	if err != nil {
		return nil, fmt.Errorf("sign the confirmation: %w", err)
	}
	return s.SignWith(signer)
}

// SignWith is like [Statement.Sign], for any kind of SSH key.
func (s Statement) SignWith(signer ssh.Signer) ([]byte, error) {
	signature, err := sshsig.Sign(strings.NewReader(s.String()+"\n"), signer, sshsig.HashSHA512, Namespace)
	if err != nil {
		return nil, fmt.Errorf("sign the confirmation: %w", err)
	}
	return signature.Marshal(), nil
}

// Verify returns nil if signature, in the binary SSHSIG format, confirms s with one of the trusted keys.
func (s Statement) Verify(signature []byte, trusted []ssh.PublicKey) error {
	parsed, err := sshsig.ParseSignature(signature)
	if err != nil {
		return fmt.Errorf("read the signature: %w", err)
	}
	// Check the key first: an attacker could choose one that is slow to verify.
	fingerprint := ssh.FingerprintSHA256(parsed.PublicKey)
	if !slices.ContainsFunc(trusted, func(key ssh.PublicKey) bool { return ssh.FingerprintSHA256(key) == fingerprint }) {
		return fmt.Errorf("%w %s", ErrUntrustedKey, fingerprint)
	}
	err = sshsig.Verify(strings.NewReader(s.String()+"\n"), parsed, parsed.PublicKey, parsed.HashAlgorithm, Namespace)
	if err != nil {
		return fmt.Errorf("the signature is not valid for %q in namespace %s: %w", s, Namespace, err)
	}
	return nil
}

// Unarmor converts the output of ssh-keygen -Y sign to the binary SSHSIG format.
func Unarmor(text []byte) ([]byte, error) {
	signature, err := sshsig.Unarmor(text)
	if err != nil {
		return nil, fmt.Errorf("read the output of ssh-keygen -Y sign: %w", err)
	}
	return signature.Marshal(), nil
}
