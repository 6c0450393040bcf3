package image

import (
	"context"
	"crypto"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/sigstore/sigstore-go/pkg/verify"

	"github.com/muster-edge/muster/internal/sanitize"
)

// Cosign has two formats. In both, a signature is one layer of a manifest, which [blobSource.signatures] finds.
const (
	// In cosign 2's format, the layer is a claim, and its annotation is the signature of that claim.
	claimType      = "application/vnd.dev.cosign.simplesigning.v1+json"
	claimText      = "cosign container image signature"
	signatureKey   = "dev.cosignproject.cosign/signature"
	certificateKey = "dev.sigstore.cosign/certificate"

	// In cosign 3's format, the layer is a Sigstore bundle with an in-toto statement. Attestations differ only in the
	// statement's predicate type.
	bundleTypePrefix    = "application/vnd.dev.sigstore.bundle"
	signPredicatePrefix = "https://sigstore.dev/cosign/sign/"
	signPredicate       = signPredicatePrefix + "v1"

	maxSignatures     = 256 // per digest; they accumulate
	maxSignatureSize  = 256 << 10
	maxReportedErrors = 4
)

// unreadableError describes a signature that may have been made by the trusted signer but cannot be verified.
type unreadableError struct{ reason string }

// unreadable keeps only the text of err, which may quote the signature.
func unreadable(err error) error { return unreadableError{sanitize.Line(err.Error())} }

func (e unreadableError) Error() string { return fmt.Sprintf("%v: %s", ErrSignature, e.reason) }
func (e unreadableError) Unwrap() error { return ErrSignature }

// Claims returns the annotations (`cosign sign -a KEY=VALUE`) of all signatures that are valid for key, which has the
// format of [Options.Key]. It ignores signatures from other signers. If any signature cannot be fetched or read, it
// returns [ErrIncompleteClaims], because that signature might override the others.
//
// The claims apply to all of [Image.Platforms], so an index of several platforms must itself be signed. Otherwise
// anyone could list a released manifest next to any other signed image.
func (i *Image) Claims(ctx context.Context, key []byte) ([]map[string]string, error) {
	if i.blobs == nil {
		return nil, errUnsignable
	}
	found, err := verifyAll(ctx, i.blobs, i.signedDigests, key)
	if err != nil {
		return nil, err
	}
	if digest, platforms := i.Platforms(); len(platforms) > 1 && !found.isRootSigned {
		return nil, fmt.Errorf("%w: only the manifest for %s is signed, not the index %s. Run `cosign sign` on the index",
			ErrUnsigned, i.identity.Platform, digest)
	}
	return found.claims, nil
}

// verifyAll verifies every signature of the digests in chain. All must be readable, and one must be valid for key.
func verifyAll(ctx context.Context, store blobSource, chain []v1.Hash, key []byte) (verdicts, error) {
	v, err := newVerifier(key)
	if err != nil {
		return verdicts{}, err
	}
	found := v.verifyChain(ctx, store, chain, true)
	switch {
	case ctx.Err() != nil:
		return verdicts{}, context.Cause(ctx)
	case len(found.unread) > 0:
		return verdicts{}, fmt.Errorf("%w: %w", ErrIncompleteClaims, found.unread.first(maxReportedErrors))
	}
	return found, found.requireOne(store)
}

var errUnsignable = fmt.Errorf("%w: only registry and ocifile: images can be signed", ErrUnsigned)

// verdicts is the outcome of verifying an image's signatures.
type verdicts struct {
	claims  []map[string]string // the annotations of the valid signatures
	foreign multiError          // signatures by other signers, or of other images
	unread  multiError          // signatures that could not be fetched or read
	// isRootSigned means that the first digest of the chain has a valid signature.
	isRootSigned bool
}

// requireOne returns an error unless a signature is valid.
func (found verdicts) requireOne(store blobSource) error {
	switch {
	case len(found.claims) > 0:
		return nil
	case len(found.unread) > 0:
		return found.unread.first(maxReportedErrors)
	case len(found.foreign) > 0:
		return found.foreign.first(maxReportedErrors)
	}
	return store.unsignedError()
}

// verifyChain verifies the signatures of the digests in chain. Unless all is set, it stops at the first valid one.
func (v *verifier) verifyChain(ctx context.Context, store blobSource, chain []v1.Hash, all bool) (found verdicts) {
	for _, signed := range chain {
		layers, err := store.signatures(ctx, signed)
		if err == nil && len(layers) > maxSignatures {
			err = errTooManySignatures
		}
		if err != nil {
			found.unread = append(found.unread, fmt.Errorf("list signatures of %s: %w", signed, err))
		}
		for _, d := range layers[:min(len(layers), maxSignatures)] {
			claim, err := v.verifyLayer(ctx, store, d, signed)
			switch {
			case err == nil:
				if err := shareSignatures(store, signed, layers); err != nil {
					found.unread = append(found.unread, err)
				}
				found.isRootSigned = found.isRootSigned || signed == chain[0]
				if found.claims = append(found.claims, claim); !all {
					return found
				}
			case isForeign(err):
				found.foreign = append(found.foreign, err)
			default:
				found.unread = append(found.unread, fmt.Errorf("read signature %s: %w", d.Digest, err))
			}
			if errors.Is(err, ErrUnreachable) || ctx.Err() != nil { // the others would time out too
				return found
			}
		}
	}
	return found
}

// shareSignatures caches downloaded signatures for other nodes. One of them must be valid, or a lying peer could
// replace every node's copy.
func shareSignatures(store blobSource, signed v1.Hash, layers []v1.Descriptor) error {
	if r, isRemote := store.(*registry); isRemote {
		return r.cache.putSignatures(signed, layers)
	}
	return nil
}

var errTooManySignatures = unreadableError{fmt.Sprintf("there are more than %d signatures", maxSignatures)}

// verifyLayer verifies one signature, and returns its annotations.
func (v *verifier) verifyLayer(
	ctx context.Context, store blobSource, d v1.Descriptor, signed v1.Hash,
) (map[string]string, error) {
	if !isSignatureLayer(d) {
		return nil, unreadable(fmt.Errorf("unsupported media type %s", sanitize.Truncate(string(d.MediaType))))
	}
	if err := checkDescriptor(d, maxSignatureSize); err != nil {
		return nil, unreadable(err)
	}
	raw, err := store.readMetadata(ctx, d)
	if err != nil {
		return nil, err
	}
	claim, err := v.verifySignature(raw, d, signed)
	for _, other := range v.others {
		if err == nil {
			break
		}
		// A signature that a signer cannot read may be theirs, so that error outweighs a foreign one.
		if found, otherErr := other.verifySignature(raw, d, signed); otherErr == nil || isForeign(err) {
			claim, err = found, otherErr
		}
	}
	return claim, err
}

// isForeign reports whether err means that a signature is by another signer, or of another image.
func isForeign(err error) bool {
	return errors.Is(err, ErrSignature) && !errors.As(err, new(unreadableError))
}

// verifySignature verifies a signature layer's content for v's own signer.
func (v *verifier) verifySignature(raw []byte, d v1.Descriptor, signed v1.Hash) (map[string]string, error) {
	switch {
	case d.MediaType != claimType:
		return v.verifyStatement(raw, signed)
	case v.key != nil:
		return verifyClaim(raw, d.Annotations[signatureKey], signed, v.key)
	case d.Annotations[certificateKey] != "":
		return nil, unreadableError{"keyless signatures must be in cosign 3's bundle format"}
	}
	return nil, errNotKeyless
}

func isSignatureLayer(d v1.Descriptor) bool {
	return d.MediaType == claimType || strings.HasPrefix(string(d.MediaType), bundleTypePrefix)
}

// verifyStatement verifies that a bundle is a signature of the image, and returns its annotations.
func (v *verifier) verifyStatement(raw []byte, signed v1.Hash) (map[string]string, error) {
	digest, err := hex.DecodeString(signed.Hex)
	if err != nil {
		return nil, err
	}
	result, err := v.verifyBundle(raw, verify.WithArtifactDigest(signed.Algorithm, digest))
	if err != nil {
		return nil, err
	}
	predicate := result.Statement.GetPredicateType()
	if !strings.HasPrefix(predicate, signPredicatePrefix) {
		return nil, fmt.Errorf("%w: the bundle was not made by `cosign sign`", ErrSignature)
	}
	for _, subject := range result.Statement.GetSubject() {
		if predicate == signPredicate && subject.GetDigest()[signed.Algorithm] == signed.Hex {
			return stringValues(subject.GetAnnotations().AsMap()), nil
		}
	}
	return nil, unreadable(fmt.Errorf("unsupported statement %s", sanitize.Truncate(predicate)))
}

// verifyClaim checks a claim's base64 signature, and that the claim names the image's digest. It returns the claim's
// annotations. Like cosign, it ignores the claim's reference, because images move to mirrors.
func verifyClaim(claim []byte, signature string, signed v1.Hash, key crypto.PublicKey) (map[string]string, error) {
	sig, err := base64.StdEncoding.DecodeString(signature)
	if err != nil || len(sig) == 0 {
		return nil, unreadableError{"the signature is not valid base64"}
	}
	if !verifyBytes(key, claim, sig) {
		return nil, fmt.Errorf("%w: the signature of %s does not match this key", ErrSignature, signed)
	}
	var c struct {
		Critical struct {
			Image struct {
				Digest string `json:"docker-manifest-digest"`
			} `json:"image"`
			Type string `json:"type"`
		} `json:"critical"`
		Optional map[string]any `json:"optional"`
	}
	switch err := json.Unmarshal(claim, &c); {
	case err != nil:
		return nil, unreadable(err)
	case c.Critical.Type != claimText:
		return nil, unreadable(fmt.Errorf("unsupported claim type %q", sanitize.Truncate(c.Critical.Type)))
	case c.Critical.Image.Digest != signed.String():
		return nil, fmt.Errorf("%w: the signature is for %s, but the image is %s",
			ErrSignature, sanitize.Truncate(c.Critical.Image.Digest), signed)
	}
	return stringValues(c.Optional), nil
}

func stringValues(values map[string]any) map[string]string {
	texts := map[string]string{}
	for key, value := range values {
		texts[key] = fmt.Sprint(value)
	}
	return texts
}
