package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/internal/sanitize"
)

const referenceUsage = "use [oci:]NAME[:TAG][@DIGEST] (registry), ocifile:PATH[:NAME] (OCI layout or archive), " +
	"dir:PATH (rootfs) or file:PATH (rootfs tar)"

// Source is a parsed image reference.
type Source struct {
	scheme, rest string
	remote       name.Reference // of oci:
}

// Parse parses a reference: [oci:]NAME[:TAG][@DIGEST], ocifile:PATH[:NAME], dir:PATH or file:PATH. Errors are
// ErrReference.
//
// File system images (ext4, squashfs) are not supported, because the kernel would have to mount untrusted data.
func Parse(ref string) (Source, error) {
	scheme, rest, explicit := imageref.Split(ref)
	s := Source{scheme: scheme, rest: rest}
	var err error
	switch {
	case rest == "" || strings.ContainsRune(rest, 0):
		err = errors.New(referenceUsage)
	case !explicit:
		s.remote, err = parseUnprefixed(rest)
	case scheme == imageref.Registry:
		s.remote, err = name.ParseReference(rest)
	case scheme == siteScheme:
		s.remote, err = siteReference(rest)
	}
	if err != nil {
		return Source{}, fmt.Errorf("image %q: %w: %w", sanitize.Truncate(ref), ErrReference, err)
	}
	return s, nil
}

// parseUnprefixed parses a reference without a scheme. It rejects a local path, which would otherwise be looked up on
// Docker Hub.
func parseUnprefixed(ref string) (name.Reference, error) {
	if info, err := os.Stat(ref); err == nil {
		if !info.IsDir() {
			return nil, fmt.Errorf("it is a file; use ocifile:%[1]s for an OCI archive, or file:%[1]s for a rootfs tar", ref)
		}
		if _, err := os.Stat(filepath.Join(ref, "oci-layout")); err == nil {
			return nil, fmt.Errorf("it is an OCI layout; use ocifile:%s", ref)
		}
		return nil, fmt.Errorf("it is a directory; use dir:%s", ref)
	}
	isPath := strings.ContainsAny(ref[:1], "/.~-") || strings.HasSuffix(ref, ".tar")
	if isPath || strings.Contains(ref, "://") {
		return nil, errors.New(referenceUsage)
	}
	remote, err := name.ParseReference(ref)
	if err != nil {
		return nil, fmt.Errorf("%w; %s", err, referenceUsage)
	}
	return remote, nil
}

// String returns the reference, with its scheme.
func (s Source) String() string { return s.scheme + ":" + s.rest }

// Options configures how an image is opened.
type Options struct {
	Platform string   // "linux/arm64"; defaults to DefaultPlatform
	Insecure bool     // allow plain HTTP and unverified certificates, like Kairos's allow-insecure-registries
	Mirrors  []string // registries (host[:port][/prefix]) to try first, in order
	// Registries is the path of an optional file in the format of [RegistriesFile].
	Registries string
	// CACerts are PEM certificates to trust in addition to the system's.
	CACerts  []string
	Key      []byte         // cosign public key (PEM), keyless policy (YAML) or [JoinKeys]; if set, a signature is required
	Cache    string         // persistent blob cache directory; empty: a temporary one until Close
	MinFree  int64          // bytes to keep free on the disk of Cache, evicting other images if needed
	Rate     Rate           // bandwidth limit for layers from registries
	Progress func(Progress) // receives pull progress
	// PeerSocket is the socket on which the local agent serves blobs from other nodes. If it is empty, peers are not
	// used.
	PeerSocket string

	importCache *cache // receives the blobs read from an OCI layout
	timing      timing // for tests
}

// DefaultPlatform returns Linux on this machine's architecture.
func DefaultPlatform() string { return "linux/" + runtime.GOARCH }

// Open finds the image, its manifest for the platform and its signature. Layers are not fetched yet; dir: and file: are
// read once, for their identity.
func (s Source) Open(ctx context.Context, o Options) (*Image, error) {
	if o.Progress == nil {
		o.Progress = func(Progress) {}
	}
	i, err := s.open(ctx, o)
	if err != nil {
		return nil, fmt.Errorf("open image %s: %w", s, err)
	}
	return i, nil
}

// Pin resolves a registry tag to a reference by digest. Other kinds of sources are returned unchanged.
func (s Source) Pin(ctx context.Context, o Options) (Source, error) {
	if s.scheme != "oci" {
		return s, nil
	}
	if digest, named := s.remote.(name.Digest); named {
		return Parse(s.scheme + ":" + digest.Name())
	}
	digest, err := resolve(ctx, s.remote, o)
	if err != nil {
		return Source{}, fmt.Errorf("look up image %s: %w", s, s.wrapNotPushed(err))
	}
	return Parse(s.scheme + ":" + s.remote.Context().Name() + "@" + digest.String())
}

func (s Source) open(ctx context.Context, o Options) (*Image, error) {
	platform, err := parsePlatform(cmp.Or(o.Platform, DefaultPlatform()))
	if err != nil {
		return nil, err
	}
	var key *verifier
	if o.Key != nil {
		if key, err = newVerifier(o.Key); err != nil {
			return nil, err
		}
	}
	if s.IsRootFS() {
		if key != nil {
			return nil, errUnsignable
		}
		return openPlain(ctx, s.scheme, s.rest, *platform)
	}
	store, raw, err := s.openRoot(ctx, *platform, o)
	if err != nil {
		return nil, err
	}
	i, err := openBlobs(ctx, store, raw, *platform, key, o.Progress)
	if err != nil {
		return nil, errors.Join(err, store.close())
	}
	return i, nil
}

// IsRootFS reports whether s is a plain root file system (dir: or file:), which has no manifest.
func (s Source) IsRootFS() bool { return s.scheme == imageref.Dir || s.scheme == imageref.File }

// openRoot returns the source's blobs, and the manifest or index that it names.
func (s Source) openRoot(ctx context.Context, want v1.Platform, o Options) (blobSource, []byte, error) {
	switch s.scheme {
	case imageref.Registry, siteScheme:
		store, raw, err := openRegistry(ctx, s.remote, o)
		return store, raw, s.wrapNotPushed(err)
	case imageref.Layout:
		return openLayout(ctx, s.rest, want, o)
	case imageref.Dir, imageref.File:
		return nil, nil, fmt.Errorf("%w: a rootfs has no manifest; create an image from it with `muster image pack`",
			ErrReference)
	}
	return nil, nil, fmt.Errorf("%w: %s", ErrReference, referenceUsage)
}

// wrapNotPushed adds ErrNotPushed to a registry's error if the name looks like a local build: Podman prefixes those
// with localhost, and Docker with nothing.
func (s Source) wrapNotPushed(err error) error {
	at := s.remote.Context().RegistryStr()
	named := strings.HasPrefix(s.rest, "docker.io/") || strings.HasPrefix(s.rest, at+"/")
	looksLocal := at == "localhost" || (at == name.DefaultRegistry && !named)
	if looksLocal && isAny(err, ErrNotFound, ErrDenied, ErrUnreachable) {
		return fmt.Errorf("%w; %w", err, ErrNotPushed)
	}
	return err
}
