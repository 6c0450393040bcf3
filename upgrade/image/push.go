package image

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	ocilayout "github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// ErrTagTaken means that a push would move a tag. A registry may delete what has no tag, although sites still need it.
var ErrTagTaken = errors.New("the tag exists with other content")

// Destination is a tag to which an index can be pushed.
type Destination struct {
	host *host
	tag  name.Tag
}

// NewDestination returns a tag of the repository HOST/PATH. It uses the same logins and CAs as a pull, but no mirror.
func NewDestination(repository, tag string, o Options) (*Destination, error) {
	repo, err := name.NewRepository(repository, name.StrictValidation)
	if err != nil {
		return nil, fmt.Errorf("%w: expected a repository without a tag, such as registry.example/shop", ErrReference)
	}
	if _, err := name.NewTag(repo.Name() + ":" + tag); err != nil || strings.IndexAny(tag, ".-") == 0 {
		return nil, fmt.Errorf("%w: %.64q cannot be a tag", ErrReference, tag)
	}
	hosts, err := resolveHosts(repo, o)
	if err != nil {
		return nil, err
	}
	for _, h := range hosts {
		if h.repo.Name() == repo.Name() {
			return &Destination{host: h, tag: h.repo.Tag(tag)}, nil
		}
	}
	return nil, fmt.Errorf("%w: %s is not in a registry", ErrReference, repo)
}

// Push uploads an index from an OCI layout, signs it unless key is nil, and returns NAME:TAG@DIGEST. The tag appears
// last. A repeat uploads only what is missing.
func (d *Destination) Push(ctx context.Context, dir string, digest v1.Hash, key *ecdsa.PrivateKey) (string, error) {
	index, err := ocilayout.ImageIndexFromPath(dir)
	if err == nil {
		index, err = index.ImageIndex(digest)
	}
	if err != nil {
		return "", err
	}
	h := d.host
	for {
		err := d.upload(index, digest, key, remote.WithContext(ctx), remote.WithTransport(h.baseTransport()),
			remote.WithAuth(h.keychain.authenticator(ctx, h.repo)))
		isDenied := hasStatus(err, http.StatusUnauthorized, http.StatusForbidden)
		switch {
		case err == nil:
			return d.tag.Name() + "@" + digest.String(), nil
		case errors.Is(err, ErrTagTaken):
			return "", fmt.Errorf("push %s: %w", d.tag.Name(), err)
		case !isDenied:
			err, _ = h.classify(err) // the library has retried
			return "", fmt.Errorf("push %s: %w", d.tag.Name(), h.explain(err))
		case !h.keychain.advance(ctx, h.repo):
			tried, _ := h.keychain.explainDenial(h.name())
			return "", fmt.Errorf("push %s: %w: %s; run `docker login %s` as a user who may push",
				d.tag.Name(), ErrDenied, tried, h.name())
		}
	}
}

func (d *Destination) upload(index v1.ImageIndex, digest v1.Hash, key *ecdsa.PrivateKey, options ...remote.Option) error {
	// This comes first, because some registries deny every read of a repository that does not exist yet.
	if err := remote.WriteIndex(d.host.repo.Digest(digest.String()), index, options...); err != nil {
		return err
	}
	switch tagged, err := remote.Head(d.tag, options...); {
	case hasStatus(err, http.StatusNotFound):
	case err != nil:
		return err
	case tagged.Digest != digest:
		return ErrTagTaken
	}
	if key != nil {
		if err := d.sign(digest, key, options); err != nil {
			return fmt.Errorf("sign: %w", err)
		}
	}
	return remote.WriteIndex(d.tag, index, options...)
}

// sign adds a signature in cosign 2's format, unless there is one by this key. It keeps those of other keys.
func (d *Destination) sign(digest v1.Hash, key *ecdsa.PrivateKey, options []remote.Option) error {
	tag := d.host.repo.Tag(signatureTag(digest))
	signatures, err := remote.Image(tag, options...)
	if hasStatus(err, http.StatusNotFound) {
		signatures = mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	} else if err != nil {
		return err
	}
	manifest, err := signatures.Manifest()
	if err != nil {
		return err
	}
	claim := fmt.Appendf(nil,
		`{"critical":{"identity":{"docker-reference":%q},"image":{"docker-manifest-digest":%q},"type":%q},"optional":null}`,
		d.host.repo.Name(), digest, claimText)
	for _, layer := range manifest.Layers {
		if _, err := verifyClaim(claim, layer.Annotations[signatureKey], digest, key.Public()); err == nil {
			return nil
		}
	}
	sum := sha256.Sum256(claim)
	signature, err := ecdsa.SignASN1(rand.Reader, key, sum[:])
	if err != nil {
		return err
	}
	signatures, err = mutate.Append(signatures, mutate.Addendum{
		Layer:       static.NewLayer(claim, claimType),
		Annotations: map[string]string{signatureKey: base64.StdEncoding.EncodeToString(signature)},
	})
	if err != nil {
		return err
	}
	return remote.Write(tag, signatures, options...)
}
