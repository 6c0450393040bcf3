package image

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// maxBlobSize is a sanity limit for one blob.
const maxBlobSize = 1 << 40

// Artifact is an opened manifest or index with any content. Unlike an [Image], it need not be a root file system, and
// its blobs are transferred whole. Its methods must not be called concurrently.
type Artifact struct {
	root     v1.Descriptor
	raw      []byte
	blobs    blobSource
	progress func(Progress)
}

// OpenArtifact opens the manifest or index that s names. With [Options.Key], that very digest must be signed. With
// [Options.Cache], everything that is read or pulled is stored there, from a layout as from a registry.
// [Options.Platform] only selects among the entries of a layout.
func (s Source) OpenArtifact(ctx context.Context, o Options) (*Artifact, error) {
	a, err := s.openArtifact(ctx, o)
	if err != nil {
		return nil, fmt.Errorf("open image %s: %w", s, err)
	}
	return a, nil
}

func (s Source) openArtifact(ctx context.Context, o Options) (*Artifact, error) {
	platform, err := parsePlatform(cmp.Or(o.Platform, DefaultPlatform()))
	if err != nil {
		return nil, err
	}
	if o.Progress == nil {
		o.Progress = func(Progress) {}
	}
	if o.Cache != "" {
		if o.importCache, err = openCache(o.Cache); err != nil {
			return nil, err
		}
		o.importCache.minFree = o.MinFree
	}
	a := &Artifact{progress: o.Progress}
	if a.blobs, a.raw, err = s.openRoot(ctx, *platform, o); err != nil {
		return nil, err
	}
	a.root, err = describe(a.raw)
	if err == nil && o.Key != nil {
		err = a.Verify(ctx, o.Key)
	}
	if err != nil {
		return nil, errors.Join(err, a.Close())
	}
	return a, nil
}

// describe returns the descriptor of a manifest or index, with the media type that it declares.
func describe(raw []byte) (v1.Descriptor, error) {
	kind, err := mediaType(raw)
	if err != nil {
		return v1.Descriptor{}, err
	}
	if m, err := v1.ParseManifest(bytes.NewReader(raw)); err == nil {
		if declared := m.MediaType; declared.IsImage() == kind.IsImage() && declared.IsIndex() == kind.IsIndex() {
			kind = m.MediaType
		}
	}
	return v1.Descriptor{MediaType: kind, Size: int64(len(raw)), Digest: hashBytes(raw)}, nil
}

// Root returns the descriptor and the content of the manifest or index.
func (a *Artifact) Root() (v1.Descriptor, []byte) { return a.root, a.raw }

// Verify returns an error unless the root has a valid signature for key, which has the format of [Options.Key].
func (a *Artifact) Verify(ctx context.Context, key []byte) error {
	v, err := newVerifier(key)
	if err != nil {
		return err
	}
	return v.verifyChain(ctx, a.blobs, []v1.Hash{a.root.Digest}, false).requireOne(a.blobs)
}

// Claims is like [Image.Claims], for the signatures of the root.
func (a *Artifact) Claims(ctx context.Context, key []byte) ([]map[string]string, error) {
	found, err := verifyAll(ctx, a.blobs, []v1.Hash{a.root.Digest}, key)
	return found.claims, err
}

// Signatures returns the layers that hold the root's signatures, unverified. Those of a layout are also stored in
// [Options.Cache], where other nodes find them.
func (a *Artifact) Signatures(ctx context.Context) ([]v1.Descriptor, error) {
	layers, err := a.blobs.signatures(ctx, a.root.Digest)
	if err != nil {
		return nil, fmt.Errorf("list signatures of %s: %w", a.root.Digest, err)
	}
	for _, d := range layers {
		if _, err := a.Read(ctx, d); err != nil {
			return nil, fmt.Errorf("read signature %s: %w", d.Digest, err)
		}
	}
	return layers, nil
}

// Read returns a manifest, or a blob of at most 4 MiB, verified.
func (a *Artifact) Read(ctx context.Context, d v1.Descriptor) ([]byte, error) {
	if d.Digest == a.root.Digest {
		return a.raw, nil
	}
	if err := checkDescriptor(d, maxMetadataSize); err != nil {
		return nil, err
	}
	return a.blobs.readMetadata(ctx, d)
}

// Pull makes blobs available locally, and verifies them. It transfers only those that [Options.Cache] lacks.
func (a *Artifact) Pull(ctx context.Context, blobs []v1.Descriptor) error {
	layers := make([]layer, len(blobs))
	for n, d := range blobs {
		if err := checkDescriptor(d, maxBlobSize); err != nil {
			return err
		}
		layers[n].blob = d
	}
	return a.blobs.pull(ctx, layers, nil, a.progress)
}

// OpenBlob opens a blob that was pulled.
func (a *Artifact) OpenBlob(d v1.Descriptor) (io.ReadCloser, error) { return a.blobs.open(d) }

// Close releases the artifact's resources. Without Options.Cache, it deletes all blobs.
func (a *Artifact) Close() error { return a.blobs.close() }

// Contents lists the blobs of a container image for one platform.
type Contents struct {
	// Manifests leads from the root, through any nested index, to the platform's manifest.
	Manifests []v1.Descriptor
	Config    v1.Descriptor
	Layers    []v1.Descriptor
}

// Contents treats the artifact as a container image, and returns its blobs for a platform such as "linux/amd64". If
// there are none, it returns [ErrPlatform].
func (a *Artifact) Contents(ctx context.Context, platform string) (Contents, error) {
	want, err := parsePlatform(platform)
	if err != nil {
		return Contents{}, err
	}
	i, err := openBlobs(ctx, a.blobs, a.raw, *want, nil, a.progress)
	if err != nil {
		return Contents{}, err
	}
	c := Contents{Manifests: i.manifests, Config: i.config}
	for _, l := range i.layers {
		c.Layers = append(c.Layers, l.blob)
	}
	return c, nil
}

// Platforms treats the artifact as a container image, and returns its Linux platforms, sorted.
func (a *Artifact) Platforms(ctx context.Context) []string {
	if index, err := v1.ParseIndexManifest(bytes.NewReader(a.raw)); err == nil && a.root.MediaType.IsIndex() {
		return slices.Sorted(maps.Keys(byPlatform(index.Manifests)))
	}
	var all []string
	for _, text := range probePlatforms(ctx, a.blobs, a.root) {
		if p, err := parsePlatform(text); err == nil && p.OS == "linux" {
			all = append(all, p.OS+"/"+p.Architecture)
		}
	}
	return all
}
