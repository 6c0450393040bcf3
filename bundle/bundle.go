// Package bundle reads and writes the bundle of a release: one signed OCI index with an application's Helm charts and
// container images and, optionally, the OS image. docs/reference/bundle.md specifies the format.
//
// [Open] opens a bundle wherever package image can open an image, and [LoadApplication] reads an application from
// local blobs. The OS image of a bundle is opened like any other, with [image.Source.Open] and the same reference.
// [Builder] writes a bundle.
package bundle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/upgrade/image"
)

// The media types of a bundle's parts.
const (
	// ApplicationType is the artifact type of the application's manifest, and the media type of its configuration.
	ApplicationType = "application/vnd.muster.application.v1+json"
	// ChartType is Helm's media type for a chart archive.
	ChartType = "application/vnd.cncf.helm.chart.content.v1.tar+gzip"
	// imageBlobType replaces the media types of the container images' blobs in the list of layers. Copying tools would
	// otherwise follow a manifest to platforms that the bundle lacks, and skip non-distributable layers.
	imageBlobType = "application/vnd.muster.application.blob.v1"
)

// MediaFile is the bundle that installation media carry, as an OCI archive. The path is relative to the file system
// that a machine boots from: the ISO, or COS_STATE once it is installed.
const MediaFile = "cOS/bundle.tar"

// bootMount is where the initramfs mounts that file system.
const bootMount = "/run/initramfs/cos-state/"

// FromMedia returns the reference of the bundle that was installed with this machine, or "" if there is none.
func FromMedia() string {
	if _, err := os.Stat(bootMount + MediaFile); err != nil {
		return ""
	}
	return imageref.Layout + ":" + bootMount + MediaFile
}

var (
	// ErrNotBundle means that a reference names something else, such as a plain OS image.
	ErrNotBundle = errors.New("not a bundle")
	// ErrInvalid means that a bundle violates the format, or has a newer one.
	ErrInvalid = errors.New("invalid bundle")
)

// Bundle is an opened bundle. The embedded artifact is its index: it pulls the blobs that [Application.Blobs] lists,
// and must be closed.
type Bundle struct {
	*image.Artifact
	// Digest is the digest of the index, which the signature covers.
	Digest      v1.Hash
	Application *Application
	// System holds the digests ("sha256:…") of the OS image's manifests, by platform. It is empty if the bundle leaves
	// the OS unchanged.
	System map[string]string
}

// Open reads and validates a bundle's metadata. With [image.Options.Key], the index itself must be signed: a signature
// of the OS image does not cover the application. If source is not a bundle, Open returns [ErrNotBundle] and verifies
// no signature.
func Open(ctx context.Context, source image.Source, o image.Options) (*Bundle, error) {
	if source.IsRootFS() {
		return nil, fmt.Errorf("%s: %w", source, ErrNotBundle)
	}
	key := o.Key
	o.Key = nil
	artifact, err := source.OpenArtifact(ctx, o)
	if err != nil {
		return nil, err
	}
	b, err := read(ctx, artifact, key)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open bundle %s: %w", source, err), artifact.Close())
	}
	return b, nil
}

func read(ctx context.Context, artifact *image.Artifact, key []byte) (*Bundle, error) {
	root, raw := artifact.Root()
	index, err := v1.ParseIndexManifest(bytes.NewReader(raw))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	at := slices.IndexFunc(index.Manifests, image.IsApplication)
	if at < 0 {
		return nil, ErrNotBundle
	}
	if key != nil {
		if err := artifact.Verify(ctx, key); err != nil {
			return nil, err
		}
	}
	entry := index.Manifests[at]
	if entry.ArtifactType != ApplicationType {
		return nil, invalidf("the format %q is not supported; upgrade Muster first", entry.ArtifactType)
	}
	b := &Bundle{Artifact: artifact, Digest: root.Digest}
	if b.System, err = systemManifests(slices.Delete(index.Manifests, at, at+1)); err != nil {
		return nil, err
	}
	manifest, err := artifact.Read(ctx, entry)
	if err != nil {
		return nil, fmt.Errorf("read the application: %w", err)
	}
	b.Application, err = decode(manifest, func(d v1.Descriptor) ([]byte, error) { return artifact.Read(ctx, d) })
	if err != nil {
		return nil, err
	}
	if have := slices.Sorted(maps.Keys(b.System)); len(have) > 0 && !slices.Equal(have, b.Application.Platforms) {
		return nil, invalidf("the OS image is for %q, but the application for %q", have, b.Application.Platforms)
	}
	return b, nil
}

// systemManifests returns the digests of the OS image by platform. Each platform must appear once, so that package
// image selects the same manifest.
func systemManifests(entries []v1.Descriptor) (map[string]string, error) {
	all := map[string]string{}
	for _, d := range entries {
		if !d.MediaType.IsImage() || d.ArtifactType != "" || d.Platform == nil {
			return nil, invalidf("the index lists %s, which is neither the application nor an OS image", d.Digest)
		}
		if err := blobOf(d).validate(); err != nil {
			return nil, err
		}
		platform := d.Platform.OS + "/" + d.Platform.Architecture
		if all[platform] != "" {
			return nil, invalidf("the index lists two OS images for %q", platform)
		}
		all[platform] = d.Digest.String()
	}
	return all, nil
}
