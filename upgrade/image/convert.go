package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// UnchunkedBytes returns the size of the layers that are not in zstd:chunked format. A node downloads them whole, whatever
// its slots contain.
func (i *Image) UnchunkedBytes() (size int64) {
	for _, l := range i.layers {
		if !l.hasTOC() {
			size += l.blob.Size
		}
	}
	return size
}

// Convert writes the image to an OCI layout directory, and to an OCI archive if one is named. It converts the layers to
// zstd:chunked, as Pack does, which enables delta updates. The configuration and content are unchanged, but the
// manifest is new and must be signed again, unless nothing had to be converted. Convert returns its digest
// ("sha256:…").
//
// A layer that cannot have a table of contents is copied unchanged, and reported as a progress step.
func (i *Image) Convert(ctx context.Context, out, archive string) (digest string, err error) {
	digest, err = i.convert(ctx, out, archive)
	if err != nil {
		return "", fmt.Errorf("convert image: %w", err)
	}
	return digest, nil
}

func (i *Image) convert(ctx context.Context, out, archive string) (string, error) {
	if i.blobs == nil {
		return "", fmt.Errorf("%w: a rootfs cannot be converted; create an image from it with `muster image pack`",
			ErrReference)
	}
	platform, err := v1.ParsePlatform(i.identity.Platform)
	if err != nil {
		return "", err
	}
	epoch, err := sourceDate()
	if err != nil {
		return "", err
	}
	if err := i.Pull(ctx); err != nil {
		return "", err
	}
	w, err := newLayout(out)
	if err != nil {
		return "", err
	}
	raw, err := i.blobs.readMetadata(ctx, i.config)
	if err != nil {
		return "", err
	}
	config, err := w.put(types.OCIConfigJSON, func(to io.Writer) error { _, err := to.Write(raw); return err })
	if err != nil {
		return "", err
	}
	var layers []v1.Descriptor
	for n, l := range i.layers {
		i.progress(Progress{Step: fmt.Sprintf("convert layer %d of %d", n+1, len(i.layers))})
		d, err := i.convertLayer(ctx, w, l)
		if errors.Is(err, errNoTOC) {
			i.progress(Progress{Step: fmt.Sprintf("layer %d copied without conversion: %v", n+1, err)})
			d, err = i.copyLayer(ctx, w, l)
		}
		if err != nil {
			return "", fmt.Errorf("layer %d of %d: %w", n+1, len(i.layers), err)
		}
		layers = append(layers, d)
	}
	return w.writeImage(ctx, out, archive, epoch, config, layers, *platform, i.identity.Version, i)
}

// copySignatures copies the signatures of the converted manifest, and returns the blobs that it wrote. If the
// conversion invalidated the image's signatures, it reports that as a progress step.
func (i *Image) copySignatures(ctx context.Context, w blobWriter, manifest v1.Descriptor) ([]v1.Descriptor, error) {
	var kept []v1.Descriptor
	lost := false
	for _, signed := range i.signedDigests {
		layers, err := i.blobs.signatures(ctx, signed)
		switch {
		case signed != manifest.Digest:
			lost = lost || len(layers) > 0
		case err != nil:
			return nil, err
		default:
			kept = layers
		}
	}
	if len(kept) == 0 {
		if lost {
			i.progress(Progress{Step: "the signature does not cover the converted image; push it and sign it again"})
		}
		return nil, nil
	}
	for _, d := range kept {
		if err := checkDescriptor(d, maxSignatureSize); err != nil {
			return nil, err
		}
		raw, err := i.blobs.readMetadata(ctx, d)
		if err != nil {
			return nil, err
		}
		if _, err := w.put(d.MediaType, func(to io.Writer) error { _, err := to.Write(raw); return err }); err != nil {
			return nil, err
		}
	}
	// Like `cosign save`, leave the referrer out of index.json, where skopeo and crane expect one image.
	referrer := signatureManifest(kept)
	referrer.Subject = &manifest
	d, err := w.putJSON(types.OCIManifestSchema1, referrer)
	return append(kept, d), err
}

func (i *Image) convertLayer(ctx context.Context, w blobWriter, l layer) (d v1.Descriptor, err error) {
	if l.hasTOC() {
		return i.copyLayer(ctx, w, l)
	}
	annotations := maps.Clone(l.blob.Annotations)
	if annotations == nil {
		annotations = map[string]string{}
	}
	d, err = w.put(types.OCILayerZStd, func(to io.Writer) error {
		raw, err := i.blobs.open(l.blob)
		if err != nil {
			return err
		}
		defer raw.Close()
		plain, err := Decompress(raw)
		if err != nil {
			return err
		}
		defer plain.Close()
		table, diffID, err := writeChunked(ctx, to, plain)
		if err == nil && diffID != l.diffID {
			err = fmt.Errorf("layer content: %w: got %s, expected %s", ErrDigest, diffID, l.diffID)
		}
		maps.Copy(annotations, table)
		return err
	})
	d.Annotations = annotations
	return d, err
}

func (i *Image) copyLayer(ctx context.Context, w blobWriter, l layer) (d v1.Descriptor, err error) {
	kind := l.blob.MediaType
	if kind == types.DockerLayer {
		kind = types.OCILayer // the equivalent OCI type
	}
	d, err = w.put(kind, func(to io.Writer) error {
		raw, err := i.blobs.open(l.blob)
		if err != nil {
			return err
		}
		_, err = io.Copy(to, contextReader{ctx, raw})
		return errors.Join(err, raw.Close())
	})
	d.Annotations = l.blob.Annotations
	return d, err
}

// put stores the output of write as a blob.
func (w blobWriter) put(kind types.MediaType, write func(io.Writer) error) (v1.Descriptor, error) {
	b, err := w.create()
	if err != nil {
		return v1.Descriptor{}, err
	}
	defer b.discard()
	if err := write(b); err != nil {
		return v1.Descriptor{}, err
	}
	return b.commit(kind)
}
