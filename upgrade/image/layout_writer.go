package image

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/muster-edge/muster/internal/durable"
)

// LayoutWriter writes an OCI layout with one entry. The layout's index changes only in Commit.
type LayoutWriter struct {
	dir     string
	blobs   blobWriter
	written []v1.Descriptor // distinct
}

// NewLayoutWriter returns a writer for a directory, which it creates if necessary.
func NewLayoutWriter(dir string) (*LayoutWriter, error) {
	blobs, err := newLayout(dir)
	return &LayoutWriter{dir: dir, blobs: blobs}, err
}

// Put adds a blob.
func (w *LayoutWriter) Put(kind types.MediaType, data []byte) (v1.Descriptor, error) {
	d, err := w.blobs.put(kind, func(to io.Writer) error { _, err := to.Write(data); return err })
	if err == nil {
		w.record(d)
	}
	return d, err
}

func (w *LayoutWriter) record(d v1.Descriptor) {
	if !w.has(d) {
		w.written = append(w.written, d)
	}
}

func (w *LayoutWriter) has(d v1.Descriptor) bool {
	return slices.ContainsFunc(w.written, func(other v1.Descriptor) bool { return other.Digest == d.Digest })
}

// Copy adds an image's contents byte for byte. It pulls only the layers that the directory lacks.
func (w *LayoutWriter) Copy(ctx context.Context, from *Artifact, c Contents) error {
	for _, d := range append(slices.Clone(c.Manifests), c.Config) {
		data, err := from.Read(ctx, d)
		if err != nil {
			return err
		}
		if _, err := w.Put(d.MediaType, data); err != nil {
			return err
		}
	}
	existing := cache{BlobStore: BlobStore{w.dir}, verified: map[v1.Hash]bool{}}
	var missing []v1.Descriptor
	for _, d := range c.Layers {
		if w.has(d) {
			continue
		}
		intact, err := existing.has(d)
		if err != nil {
			return err
		}
		w.record(d)
		if !intact {
			missing = append(missing, d)
		}
	}
	if err := from.Pull(ctx, missing); err != nil {
		return err
	}
	for _, d := range missing {
		if err := w.copyBlob(ctx, from, d); err != nil {
			return fmt.Errorf("copy blob %s: %w", d.Digest, err)
		}
	}
	return nil
}

func (w *LayoutWriter) copyBlob(ctx context.Context, from *Artifact, d v1.Descriptor) error {
	copied, err := w.blobs.put(d.MediaType, func(to io.Writer) error {
		blob, err := from.OpenBlob(d)
		if err != nil {
			return err
		}
		_, err = io.Copy(to, contextReader{ctx, blob})
		return errors.Join(err, blob.Close())
	})
	if err == nil && copied.Digest != d.Digest {
		return ErrDigest
	}
	return err
}

// Entries returns the entries that the layout has before Commit.
func (w *LayoutWriter) Entries() ([]v1.Descriptor, error) {
	index, err := readLayoutIndex(w.dir)
	return slices.DeleteFunc(index.Manifests, isSignature), err
}

// Commit makes root the layout's only entry. If archive is not empty, it also writes the blobs that were added to an
// OCI archive at that path.
func (w *LayoutWriter) Commit(ctx context.Context, root v1.Descriptor, archive string) error {
	epoch, err := sourceDate()
	if err != nil {
		return err
	}
	files, err := layoutFilesFor(root)
	if err != nil {
		return err
	}
	for _, f := range files {
		if err := durable.WriteFile(filepath.Join(w.dir, f.name), f.data, 0o644); err != nil {
			return err
		}
	}
	if archive == "" {
		return nil
	}
	if err := archiveLayout(ctx, archive, w.dir, epoch, files, w.written); err != nil {
		return fmt.Errorf("write %s: %w", archive, err)
	}
	return nil
}

// layoutFilesFor returns the files that make a directory of blobs a layout with the given entries.
func layoutFilesFor(entries ...v1.Descriptor) ([]layoutEntry, error) {
	index, err := json.Marshal(v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: entries})
	return []layoutEntry{{"oci-layout", []byte(layoutFile)}, {"index.json", index}}, err
}
