package image

import (
	"cmp"
	"context"
	"crypto"
	"errors"
	"fmt"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/muster-edge/muster/internal/sanitize"
)

const referenceUsage = "use oci:NAME[:TAG][@DIGEST] (in a registry), " +
	"ocifile:PATH[:NAME] (OCI layout folder or tar, or what docker or podman save writes), " +
	"dir:PATH (root tree) or file:PATH (tar of a root tree)"

// Source is a parsed image reference.
type Source struct {
	scheme, rest string
	remote       name.Reference // of oci:
}

// Parse parses a reference: oci:NAME[:TAG][@DIGEST], ocifile:PATH[:NAME], dir:PATH or file:PATH. Errors are
// ErrReference.
//
// File system images (ext4, squashfs) are not supported, because the kernel would have to mount untrusted data.
func Parse(ref string) (Source, error) {
	scheme, rest, ok := strings.Cut(ref, ":")
	s := Source{scheme: scheme, rest: rest}
	if !ok || rest == "" || strings.ContainsRune(rest, 0) {
		return Source{}, fmt.Errorf("image %q: %w: %s", sanitize.Truncate(ref), ErrReference, referenceUsage)
	}
	var err error
	switch scheme {
	case "ocifile", "dir", "file":
	case "oci":
		s.remote, err = name.ParseReference(rest)
	case siteScheme: // internal
		s.remote, err = siteReference(rest)
	default:
		err = errors.New(referenceUsage)
	}
	if err != nil {
		return Source{}, fmt.Errorf("image %q: %w: %w", sanitize.Truncate(ref), ErrReference, err)
	}
	return s, nil
}

// String returns the reference.
func (s Source) String() string { return s.scheme + ":" + s.rest }

// Options configures how an image is opened.
type Options struct {
	Platform string   // "linux/arm64"; defaults to DefaultPlatform
	Insecure bool     // allow plain HTTP to the registry and its mirrors
	Mirrors  []string // registries (host[:port][/prefix]) to try first, in order
	// Registries is the path of an optional file in the format of [RegistriesFile].
	Registries string
	// CACerts are PEM certificates to trust in addition to the system's.
	CACerts  []string
	Key      []byte         // cosign public key (PEM); if set, a valid signature is required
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
	var key crypto.PublicKey
	if o.Key != nil {
		if key, err = parseKey(o.Key); err != nil {
			return nil, err
		}
	}
	switch s.scheme {
	case "oci", siteScheme:
		i, err := openRegistry(ctx, s.remote, *platform, key, o)
		return i, s.wrapNotPushed(err)
	case "ocifile":
		return openLayout(ctx, s.rest, *platform, key, o)
	case "dir", "file":
		if key != nil {
			return nil, fmt.Errorf("%w: only oci: and ocifile: images can be", ErrUnsigned)
		}
		return openPlain(ctx, s.scheme, s.rest, *platform)
	}
	return nil, fmt.Errorf("%w: %s", ErrReference, referenceUsage)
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
