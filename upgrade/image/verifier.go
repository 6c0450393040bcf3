package image

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/sigstore/sigstore-go/pkg/bundle"
	"github.com/sigstore/sigstore-go/pkg/fulcio/certificate"
	"github.com/sigstore/sigstore-go/pkg/root"
	"github.com/sigstore/sigstore-go/pkg/verify"
	"github.com/sigstore/sigstore/pkg/signature"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/sanitize"
)

const (
	minimumRSABits  = 2048
	publicKeyHeader = "PUBLIC KEY"
)

// verifier checks, without network access, that a signature is by the trusted signer: the holder of a key, or a keyless
// identity.
type verifier struct {
	key      crypto.PublicKey           // nil for an identity
	keyHint  string                     // how a bundle names key
	identity verify.CertificateIdentity // used if key is nil
	bundles  *verify.Verifier
	others   []*verifier // further trusted signers
}

// keylessPolicy names a keyless signer. The keys are the flags of `cosign verify`.
type keylessPolicy struct {
	Identity       string `yaml:"certificate-identity"`
	IdentityRegexp string `yaml:"certificate-identity-regexp"`
	Issuer         string `yaml:"certificate-oidc-issuer"`
	// TrustedRoot is the path or the content of a Sigstore trusted_root.json.
	TrustedRoot string `yaml:"trusted-root"`
}

// IsKeylessPolicy reports whether data is meant as a keyless policy rather than as a public key.
func IsKeylessPolicy(data []byte) bool {
	var keys map[string]any
	if yaml.Unmarshal(data, &keys) != nil {
		return false
	}
	for key := range keys {
		if strings.HasPrefix(key, "certificate-") {
			return true
		}
	}
	return false
}

// CheckKey returns an error if data is not valid as [Options.Key].
func CheckKey(data []byte) error {
	_, err := newVerifier(data)
	return err
}

// keySeparator separates the signers in [Options.Key], like the documents of a YAML file.
const keySeparator = "\n---\n"

// JoinKeys returns the [Options.Key] that accepts a signature for any of the keys, or nil if there are none.
func JoinKeys(keys []string) []byte {
	if len(keys) == 0 {
		return nil
	}
	return []byte(strings.Join(keys, keySeparator))
}

// newVerifier returns the verifier for an [Options.Key]. Errors are ErrSignature.
func newVerifier(data []byte) (*verifier, error) {
	var all []*verifier
	for key := range bytes.SplitSeq(data, []byte(keySeparator)) {
		v, err := newSignerVerifier(key)
		if err != nil {
			return nil, err
		}
		all = append(all, v)
	}
	all[0].others = all[1:]
	return all[0], nil
}

// newSignerVerifier returns the verifier for one PEM public key or keyless policy.
func newSignerVerifier(data []byte) (*verifier, error) {
	if IsKeylessPolicy(data) {
		v, err := newKeylessVerifier(data)
		if err != nil {
			return nil, fmt.Errorf("keyless policy: %w: %w", ErrSignature, err)
		}
		return v, nil
	}
	key, err := parseKey(data)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return nil, fmt.Errorf("signature key: %w: %w", ErrSignature, err)
	}
	sum := sha256.Sum256(der)
	material := root.NewTrustedPublicKeyMaterial(func(string) (root.TimeConstrainedVerifier, error) {
		v, err := signature.LoadDefaultVerifier(key)
		return root.NewExpiringKey(v, time.Time{}, time.Time{}), err
	})
	// A key does not expire, so a bundle's log entries and timestamps are not needed.
	bundles, err := verify.NewVerifier(material, verify.WithNoObserverTimestamps())
	return &verifier{key: key, keyHint: base64.StdEncoding.EncodeToString(sum[:]), bundles: bundles}, err
}

func newKeylessVerifier(data []byte) (*verifier, error) {
	var p keylessPolicy
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	decoder.KnownFields(true)
	if err := decoder.Decode(&p); err != nil {
		return nil, err
	}
	if p.Identity+p.IdentityRegexp == "" || p.Issuer == "" || p.TrustedRoot == "" {
		return nil, errors.New("certificate-identity (or certificate-identity-regexp), certificate-oidc-issuer and " +
			"trusted-root are required")
	}
	identity, err := verify.NewShortCertificateIdentity(p.Issuer, "", p.Identity, p.IdentityRegexp)
	if err != nil {
		return nil, err
	}
	var trusted *root.TrustedRoot
	if strings.HasPrefix(strings.TrimSpace(p.TrustedRoot), "{") {
		trusted, err = root.NewTrustedRootFromJSON([]byte(p.TrustedRoot))
	} else {
		trusted, err = root.NewTrustedRootFromPath(p.TrustedRoot)
	}
	if err != nil {
		return nil, fmt.Errorf("trusted-root: %w", err)
	}
	// The certificate is checked at the signed time, so this machine's clock does not matter. A private Sigstore
	// instance may have no logs.
	options := []verify.VerifierOption{verify.WithObserverTimestamps(1)}
	if len(trusted.RekorLogs()) > 0 {
		options = append(options, verify.WithTransparencyLog(1))
	}
	if len(trusted.CTLogs()) > 0 {
		options = append(options, verify.WithSignedCertificateTimestamps(1))
	}
	bundles, err := verify.NewVerifier(trusted, options...)
	return &verifier{identity: identity, bundles: bundles}, err
}

// parseKey reads a public key as `cosign generate-key-pair` writes it. Errors are ErrSignature.
func parseKey(data []byte) (crypto.PublicKey, error) {
	p, _ := pem.Decode(data)
	if p == nil || p.Type != publicKeyHeader {
		return nil, fmt.Errorf("signature key: %w: expected a PEM block of type %q", ErrSignature, publicKeyHeader)
	}
	key, err := x509.ParsePKIXPublicKey(p.Bytes)
	if err != nil {
		return nil, fmt.Errorf("signature key: %w: %w", ErrSignature, err)
	}
	switch k := key.(type) {
	case *ecdsa.PublicKey, ed25519.PublicKey:
		return key, nil
	case *rsa.PublicKey:
		if k.N.BitLen() >= minimumRSABits {
			return key, nil
		}
		return nil, fmt.Errorf("signature key: %w: the RSA key has %d bits, at least %d are required",
			ErrSignature, k.N.BitLen(), minimumRSABits)
	}
	return nil, fmt.Errorf("signature key: %w: unsupported key type %T", ErrSignature, key)
}

// verifyBundle verifies a Sigstore bundle for an artifact. It returns [ErrSignature] if the bundle is by another
// signer, and an unreadableError if it cannot be parsed, or names the trusted signer and does not verify.
func (v *verifier) verifyBundle(raw []byte, artifact verify.ArtifactPolicyOption) (*verify.VerificationResult, error) {
	var b bundle.Bundle
	if err := b.UnmarshalJSON(raw); err != nil {
		return nil, unreadable(err)
	}
	if v.key != nil {
		result, err := v.bundles.Verify(keySigned{&b}, verify.NewPolicy(artifact, verify.WithKey()))
		switch {
		case err == nil:
			return result, nil
		case b.GetVerificationMaterial().GetPublicKey().GetHint() == v.keyHint:
			return nil, unreadable(err)
		}
		return nil, fmt.Errorf("%w: the signature does not match this key", ErrSignature)
	}
	signer, err := b.VerificationContent()
	if err != nil {
		return nil, unreadable(err)
	}
	if signer.Certificate() == nil {
		return nil, errNotKeyless
	}
	summary, err := certificate.SummarizeCertificate(signer.Certificate())
	if err == nil {
		err = v.identity.Verify(summary)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: the signature is by another identity: %s", ErrSignature, sanitize.Line(err.Error()))
	}
	result, err := v.bundles.Verify(&b, verify.NewPolicy(artifact, verify.WithCertificateIdentity(v.identity)))
	if err != nil {
		return nil, unreadable(fmt.Errorf("%w; trusted-root may be out of date", err))
	}
	return result, nil
}

var errNotKeyless = fmt.Errorf("%w: the signature was made with a key, but the policy is keyless", ErrSignature)

// keySigned is a bundle that is verified with the trusted key, even if it has a certificate for that key.
type keySigned struct{ *bundle.Bundle }

func (keySigned) VerificationContent() (verify.VerificationContent, error) {
	return &bundle.PublicKey{}, nil
}

// verifyBytes verifies a bare signature. For P-384 and P-521, cosign 2 hashes with SHA-256, and cosign 3 with the hash
// of the curve's size.
func verifyBytes(key crypto.PublicKey, message, sig []byte) bool {
	matches := func(v signature.Verifier, err error) bool {
		return err == nil && v.VerifySignature(bytes.NewReader(sig), bytes.NewReader(message)) == nil
	}
	return matches(signature.LoadVerifier(key, crypto.SHA256)) || matches(signature.LoadDefaultVerifier(key))
}
