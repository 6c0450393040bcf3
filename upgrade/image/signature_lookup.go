package image

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// Cosign 2 keeps an image's signatures in one manifest, under signatureTag. Cosign 3 writes one manifest per signature,
// whose subject is the image. A registry lists these referrers through its API, or else cosign lists them in an index
// under referrersTag:
// https://github.com/opencontainers/distribution-spec/blob/v1.1.1/spec.md#listing-referrers
const (
	signatureKind       = "dev.cosignproject.cosign/sigs" // marks cosign 2's manifest in the output of `cosign save`
	predicateAnnotation = "dev.sigstore.bundle.predicateType"
	emptyConfigType     = "application/vnd.oci.empty.v1+json"

	maxReferrerPages = 32
	// maxReferrerSize limits the blobs of a layout that are searched for referrers. Cosign's are under 1 KiB.
	maxReferrerSize = 64 << 10
)

func signatureTag(signed v1.Hash) string { return referrersTag(signed) + signatureSuffix }
func referrersTag(signed v1.Hash) string { return "sha256-" + signed.Hex }

// signatureManifest returns a manifest of signatures in either format. Nodes share signatures in this form.
func signatureManifest(layers []v1.Descriptor) v1.Manifest {
	config := v1.Descriptor{MediaType: emptyConfigType, Size: 2, Digest: hashBytes([]byte("{}")), Data: []byte("{}")}
	return v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1, Config: config, Layers: layers}
}

// taggedSignatures returns the signatures in the manifest under signatureTag.
func taggedSignatures(raw []byte) ([]v1.Descriptor, error) {
	m, err := v1.ParseManifest(bytes.NewReader(raw))
	if err != nil {
		return nil, unreadable(fmt.Errorf("invalid manifest: %w", err))
	}
	if len(m.Layers) == 0 {
		return nil, unreadableError{"the signature manifest contains no signatures"}
	}
	return m.Layers, nil
}

// referrerSignatures returns the signatures in a referrer, which may be any artifact.
func referrerSignatures(m *v1.Manifest) []v1.Descriptor {
	if isAttestation(m.Annotations) {
		return nil
	}
	return slices.DeleteFunc(m.Layers, func(d v1.Descriptor) bool { return !isSignatureLayer(d) })
}

func isAttestation(annotations map[string]string) bool {
	predicate := annotations[predicateAnnotation]
	return predicate != "" && !strings.HasPrefix(predicate, signPredicatePrefix)
}

// mayBeSignature reports whether a listed referrer must be fetched. Cosign and some registries list the type of the
// configuration in place of the artifact type.
func mayBeSignature(d v1.Descriptor) bool {
	kind := cmp.Or(d.ArtifactType, emptyConfigType)
	isGeneric := kind == emptyConfigType || types.MediaType(kind).IsConfig()
	isSigstore := strings.HasPrefix(kind, bundleTypePrefix) || strings.HasPrefix(kind, "application/vnd.dev.cosign.")
	return (isGeneric || isSigstore) && !isAttestation(d.Annotations)
}

// signatures implements [blobSource]. If the only hosts are peers, which may lie, this node's own copy comes first.
func (r *registry) signatures(ctx context.Context, signed v1.Hash) ([]v1.Descriptor, error) {
	fetched, err := r.fetchSignatures(ctx, signed)
	onlyPeers := len(r.hosts) == 1 && r.hosts[0].isPeers
	raw, missing := r.cache.Signatures(signed)
	if !onlyPeers || missing != nil {
		return fetched, err
	}
	own, err := taggedSignatures(raw)
	for _, d := range fetched {
		isKnown := slices.ContainsFunc(own, func(other v1.Descriptor) bool { return reflect.DeepEqual(d, other) })
		if !isKnown && len(own) < maxSignatures {
			own = append(own, d)
		}
	}
	return own, err
}

// fetchSignatures returns the signatures of the first host that has any.
func (r *registry) fetchSignatures(ctx context.Context, signed v1.Hash) ([]v1.Descriptor, error) {
	tagged, referrers, err := r.listSignatures(ctx, signed)
	var layers []v1.Descriptor
	if tagged != nil {
		var invalid error
		layers, invalid = taggedSignatures(tagged)
		err = cmp.Or(err, invalid)
	}
	if len(referrers) > maxSignatures {
		referrers, err = referrers[:maxSignatures], cmp.Or[error](err, errTooManySignatures)
	}
	remaining := int64(maxMetadataSize) // for all referrers together, because their layers stay in memory
	for _, d := range referrers {
		if d.Size > remaining {
			err = cmp.Or[error](err, errReferrersTooLarge)
			continue
		}
		remaining -= max(d.Size, 0)
		more, failure := r.readReferrer(ctx, d)
		if failure != nil {
			err = cmp.Or(err, fmt.Errorf("referrer %s: %w", d.Digest, failure))
		}
		if errors.Is(failure, ErrUnreachable) {
			break
		}
		layers = append(layers, more...)
	}
	return layers, err
}

var errReferrersTooLarge = unreadableError{fmt.Sprintf("the referrers exceed %d bytes in total", maxMetadataSize)}

// listSignatures returns the manifest under signatureTag, if any, and the referrers that may be signatures. With an
// error, the result is incomplete.
func (r *registry) listSignatures(ctx context.Context, signed v1.Hash) (tagged []byte, referrers []v1.Descriptor, _ error) {
	incomplete := false
	err := r.forTag(signatureTag(signed)).tryHosts(ctx, func(ctx context.Context, h *host, keepAlive func()) (int64, error) {
		manifest, _, tagErr := h.getMetadata(ctx, "manifests", signatureTag(signed), keepAlive)
		if tagErr != nil && !hasStatus(tagErr, http.StatusNotFound) {
			return 0, tagErr
		}
		listed, err := h.referrers(ctx, signed, keepAlive)
		incomplete = incomplete || err != nil
		if tagErr != nil && len(listed) == 0 {
			return 0, cmp.Or(err, tagErr)
		}
		tagged, referrers = manifest, listed
		return 0, err
	})
	// A mirror's "not found" is inconclusive while the upstream registry is unreachable.
	if errors.Is(err, ErrNotFound) && !errors.Is(err, ErrUnreachable) && !incomplete {
		err = nil
	}
	return tagged, referrers, err
}

func (r *registry) readReferrer(ctx context.Context, d v1.Descriptor) ([]v1.Descriptor, error) {
	if err := checkDescriptor(d, maxMetadataSize); err != nil {
		return nil, unreadable(err)
	}
	raw, err := r.readMetadata(ctx, d)
	if err != nil {
		return nil, err
	}
	m, err := v1.ParseManifest(bytes.NewReader(raw))
	if err != nil {
		return nil, unreadable(err)
	}
	return referrerSignatures(m), nil
}

func (r *registry) unsignedError() error {
	return fmt.Errorf("%w: the registry has no signature for it. If it is a copy, repeat that with `oras cp -r` (for "+
		"cosign 2's format, `cosign copy`), which keeps signatures. Otherwise run `cosign sign`", ErrUnsigned)
}

// referrers returns the referrers that may be signatures. It reads the referrers tag even if the registry has the
// referrers API, because the signatures may have been pushed before the registry supported it.
// It returns at most one more than maxSignatures.
func (h *host) referrers(ctx context.Context, signed v1.Hash, keepAlive func()) (all []v1.Descriptor, _ error) {
	if h.isPeers { // they serve both formats under signatureTag
		return nil, nil
	}
	seen := map[v1.Hash]bool{}
	add := func(raw []byte) error {
		index, err := v1.ParseIndexManifest(bytes.NewReader(raw))
		if err != nil {
			return fmt.Errorf("list of referrers: %w: %w", ErrMalformed, unreadable(err))
		}
		for _, d := range index.Manifests {
			if len(all) <= maxSignatures && mayBeSignature(d) && !seen[d.Digest] {
				seen[d.Digest] = true
				all = append(all, v1.Descriptor{MediaType: d.MediaType, Size: d.Size, Digest: d.Digest})
			}
		}
		return nil
	}
	apiErr := h.eachReferrersPage(ctx, signed, keepAlive, add)
	if hasStatus(apiErr, http.StatusTooManyRequests) {
		return all, apiErr
	}
	raw, _, err := h.getMetadata(ctx, "manifests", referrersTag(signed), keepAlive)
	if err == nil {
		err = add(raw)
	} else if hasStatus(err, http.StatusNotFound) {
		err = nil
	}
	return all, cmp.Or(apiErr, err)
}

var nextLink = regexp.MustCompile(`<([^>]*)>\s*;\s*rel="?next\b`)

// eachReferrersPage passes the responses of the referrers API to add. It does nothing if the registry lacks the API.
func (h *host) eachReferrersPage(ctx context.Context, signed v1.Hash, keepAlive func(), add func([]byte) error) error {
	raw, header, err := h.getMetadata(ctx, "referrers", signed.String(), keepAlive)
	lacksAPI := hasStatus(err, http.StatusNotFound, http.StatusBadRequest, http.StatusMethodNotAllowed,
		http.StatusNotAcceptable, http.StatusNotImplemented)
	if lacksAPI || strings.HasPrefix(header.Get("Content-Type"), "text/html") { // a web UI may serve all unknown paths
		return nil
	}
	defer func() { h.blobURL = nil }()
	page := &url.URL{
		Scheme: h.repo.Scheme(), Host: h.repo.RegistryStr(),
		Path: path.Join("/v2", h.repo.RepositoryStr(), "referrers", signed.String()),
	}
	for range maxReferrerPages {
		if err == nil {
			err = add(raw)
		}
		link := nextLink.FindStringSubmatch(strings.Join(header.Values("Link"), ","))
		if err != nil || link == nil {
			return err
		}
		if page, err = page.Parse(link[1]); err != nil {
			return fmt.Errorf("list of referrers: %w: invalid Link header", ErrMalformed)
		}
		page.Host = h.repo.RegistryStr() // a registry behind a proxy may not know its name
		h.blobURL = page
		raw, header, err = h.getMetadata(ctx, "referrers", signed.String(), keepAlive)
	}
	return fmt.Errorf("list of referrers: %w: %d pages or more", ErrTooLarge, maxReferrerPages)
}

// getMetadata fetches a JSON document into memory.
func (h *host) getMetadata(ctx context.Context, kind, id string, keepAlive func()) ([]byte, http.Header, error) {
	resp, err := h.get(ctx, kind, id, Range{}, 0)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(progressReader{resp.Body, keepAlive}, maxMetadataSize+1))
	switch {
	case err != nil:
		return nil, nil, err
	case len(raw) > maxMetadataSize:
		return nil, nil, fmt.Errorf("%s %s: %w: exceeds the limit of %d bytes", kind, id, ErrTooLarge, maxMetadataSize)
	case !json.Valid(raw):
		return nil, resp.Header, fmt.Errorf("%s %s: %w: invalid JSON", kind, id, ErrMalformed)
	}
	return raw, resp.Header, nil
}

func hasStatus(err error, codes ...int) bool {
	resp, ok := errors.AsType[*transport.Error](err)
	return ok && slices.Contains(codes, resp.StatusCode)
}

var signatureTags = regexp.MustCompile(`(^|[:/])sha256-[0-9a-f]{64}(\.sig)?$`)

// isSignature reports whether an entry of a layout holds or lists signatures, as marked by `cosign save` (kind) or by
// copying tools (the tag).
func isSignature(d v1.Descriptor) bool {
	return d.Annotations["kind"] == signatureKind || signatureTags.MatchString(d.Annotations[annotationRefName])
}

// signatures implements [blobSource].
func (l *layout) signatures(ctx context.Context, signed v1.Hash) ([]v1.Descriptor, error) {
	all, err := l.referrerSignatures(signed)
	for _, d := range l.index {
		if d.Annotations["kind"] == signatureKind || strings.HasSuffix(d.Annotations[annotationRefName], signatureTag(signed)) {
			layers, failure := l.taggedSignatures(ctx, d)
			all, err = append(all, layers...), cmp.Or(err, failure)
		}
	}
	return all, err
}

func (l *layout) taggedSignatures(ctx context.Context, d v1.Descriptor) ([]v1.Descriptor, error) {
	if err := checkDescriptor(d, maxMetadataSize); err != nil {
		return nil, err
	}
	raw, err := l.readMetadata(ctx, d)
	if err != nil {
		return nil, err
	}
	return taggedSignatures(raw)
}

// referrerSignatures searches all small blobs, because `cosign save` does not list referrers in index.json.
func (l *layout) referrerSignatures(signed v1.Hash) (all []v1.Descriptor, _ error) {
	names, err := l.files.list("blobs/sha256")
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		raw, err := l.read(name, maxReferrerSize)
		if errors.Is(err, ErrTooLarge) {
			continue
		}
		if err != nil {
			return all, err
		}
		m, err := v1.ParseManifest(bytes.NewReader(raw))
		if err == nil && m.Subject != nil && m.Subject.Digest == signed {
			all = append(all, referrerSignatures(m)...)
		}
	}
	return all, nil
}

func (l *layout) unsignedError() error {
	return fmt.Errorf("%w: this file has no signature. skopeo, crane and docker drop it when they save an image; "+
		"`cosign save --dir DIR IMAGE && tar -cf FILE -C DIR .` keeps it. If the image has none in its registry either, "+
		"run `cosign sign` first", ErrUnsigned)
}
