package image

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// Archive is a complete local copy of an artifact with its signatures, which can be written as an OCI archive. It is
// valid until the artifact is closed.
type Archive struct {
	artifact *Artifact
	files    []layoutEntry
	blobs    []v1.Descriptor
	seen     map[v1.Hash]bool
}

// PullArchive pulls everything that the artifact refers to, for all platforms.
func (a *Artifact) PullArchive(ctx context.Context) (*Archive, error) {
	archive := &Archive{artifact: a, seen: map[v1.Hash]bool{}}
	if err := archive.addManifest(ctx, a.root, maxNesting); err != nil {
		return nil, err
	}
	signatures, err := a.Signatures(ctx)
	if err != nil {
		return nil, err
	}
	entries := []v1.Descriptor{a.root}
	if len(signatures) > 0 {
		raw, err := json.Marshal(signatureManifest(signatures))
		if err != nil {
			return nil, err
		}
		d := v1.Descriptor{MediaType: types.OCIManifestSchema1, Size: int64(len(raw)), Digest: hashBytes(raw)}
		d.Annotations = map[string]string{"kind": signatureKind}
		entries = append(entries, d)
		archive.files = append(archive.files, layoutEntry{blobName(d), raw})
		archive.addBlobs(signatures)
	}
	files, err := layoutFilesFor(entries...)
	if err != nil {
		return nil, err
	}
	archive.files = append(files, archive.files...)
	return archive, a.Pull(ctx, archive.blobs)
}

func (a *Archive) addManifest(ctx context.Context, d v1.Descriptor, depth int) error {
	if depth == 0 {
		return fmt.Errorf("%w: indexes are nested more than %d deep", ErrMalformed, maxNesting)
	}
	if a.seen[d.Digest] {
		return nil
	}
	raw, err := a.artifact.Read(ctx, d)
	if err != nil {
		return err
	}
	a.seen[d.Digest] = true
	a.files = append(a.files, layoutEntry{blobName(d), raw})
	if !d.MediaType.IsIndex() {
		m, err := v1.ParseManifest(bytes.NewReader(raw))
		if err != nil {
			return fmt.Errorf("read manifest: %w: %w", ErrMalformed, err)
		}
		a.addBlobs(append(m.Layers, m.Config))
		return nil
	}
	index, err := v1.ParseIndexManifest(bytes.NewReader(raw))
	if err != nil {
		return fmt.Errorf("read index: %w: %w", ErrMalformed, err)
	}
	for _, child := range index.Manifests {
		if err := a.addManifest(ctx, child, depth-1); err != nil {
			return err
		}
	}
	return nil
}

func (a *Archive) addBlobs(blobs []v1.Descriptor) {
	for _, d := range blobs {
		if !a.seen[d.Digest] {
			a.seen[d.Digest] = true
			a.blobs = append(a.blobs, d)
		}
	}
}

// Size returns an upper bound of the archive's size in bytes.
func (a *Archive) Size() int64 {
	const entryOverhead = 2 << 10 // headers and padding
	size := int64(len(a.files)+len(a.blobs)+1) * entryOverhead
	for _, f := range a.files {
		size += int64(len(f.data))
	}
	for _, d := range a.blobs {
		size += d.Size
	}
	return size
}

// Write writes the archive.
func (a *Archive) Write(ctx context.Context, w io.Writer) error {
	return writeTar(ctx, w, time.Unix(0, 0), a.files, a.blobs, a.artifact.OpenBlob)
}
