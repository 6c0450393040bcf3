package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/muster-edge/muster/upgrade/image"
)

const (
	annotationVersion = "org.opencontainers.image.version"
	annotationRefName = "org.opencontainers.image.ref.name"
	// annotationZstd marks an image with zstd layers. skopeo adds it if it is missing, which would change the digest
	// of the index and invalidate its signature.
	annotationZstd = "io.github.containers.compression.zstd"
	// annotationBundle marks the entry of a layout that a Builder may replace.
	annotationBundle = "io.github.muster-edge.bundle"
)

// Builder writes a bundle to an OCI layout. The same input yields the same digest. After an error it must not be used.
type Builder struct {
	layout *image.LayoutWriter
	app    Application
	system []v1.Descriptor
}

// NewBuilder returns a builder for a directory. It replaces a bundle in that directory and reuses its blobs, but
// refuses to replace anything else.
func NewBuilder(dir, version string, rollback bool, platforms []string) (*Builder, error) {
	platforms = slices.Compact(slices.Sorted(slices.Values(platforms)))
	b := &Builder{app: Application{Version: version, Rollback: rollback, Platforms: platforms}}
	err := b.app.validateHeader()
	if err != nil {
		return nil, err
	}
	if b.layout, err = image.NewLayoutWriter(dir); err != nil {
		return nil, err
	}
	entries, err := b.layout.Entries()
	if slices.ContainsFunc(entries, func(d v1.Descriptor) bool { return d.Annotations[annotationBundle] == "" }) {
		return nil, fmt.Errorf("%s contains other images; select an empty directory", dir)
	}
	return b, err
}

// AddChart appends a chart. archive is a .tgz file, and values is YAML.
func (b *Builder) AddChart(name, namespace string, archive []byte, values string, policy Policy) error {
	d, err := b.layout.Put(ChartType, archive)
	if err != nil {
		return err
	}
	chart := Chart{Name: name, Namespace: namespace, Archive: blobOf(d), Values: values, Policy: policy}
	b.app.Charts = append(b.app.Charts, chart)
	return b.app.validate()
}

// SetUninstall sets [Application.Uninstall]. It is validated with the next chart, or by [Builder.Commit].
func (b *Builder) SetUninstall(releases []string) { b.app.Uninstall = releases }

// AddImage copies a container image for all of the bundle's platforms. Pods refer to it as name.
func (b *Builder) AddImage(ctx context.Context, name string, from *image.Artifact) (err error) {
	root, _ := from.Root()
	i := Image{Manifest: blobOf(root), Blobs: map[string][]Blob{}}
	if i.Name, err = NormalizeName(name); err != nil {
		return err
	}
	for _, platform := range b.app.Platforms {
		c, err := b.copyImage(ctx, from, platform)
		if err != nil {
			return err
		}
		for _, d := range slices.Concat(c.Manifests[1:], []v1.Descriptor{c.Config}, c.Layers) {
			i.Blobs[platform] = append(i.Blobs[platform], blobOf(d))
		}
	}
	b.app.Images = append(b.app.Images, i)
	return i.validate(b.app.Platforms)
}

// SetSystem copies the OS image for all of the bundle's platforms. Its manifests keep their digests, so nodes that
// already run it do not reboot.
func (b *Builder) SetSystem(ctx context.Context, from *image.Artifact) error {
	for _, platform := range b.app.Platforms {
		c, err := from.Contents(ctx, platform)
		if err != nil {
			return err
		}
		c.Manifests = c.Manifests[len(c.Manifests)-1:] // the bundle's index replaces the image's
		if err := b.layout.Copy(ctx, from, c); err != nil {
			return err
		}
		entry := c.Manifests[0]
		system, architecture, _ := strings.Cut(platform, "/")
		entry.Platform = &v1.Platform{OS: system, Architecture: architecture}
		if slices.ContainsFunc(c.Layers, func(d v1.Descriptor) bool { return d.MediaType == types.OCILayerZStd }) {
			entry.Annotations = map[string]string{annotationZstd: "true"}
		}
		b.system = append(b.system, entry)
	}
	return nil
}

func (b *Builder) copyImage(ctx context.Context, from *image.Artifact, platform string) (image.Contents, error) {
	c, err := from.Contents(ctx, platform)
	if err != nil {
		return c, err
	}
	return c, b.layout.Copy(ctx, from, c)
}

// Commit completes the layout and returns the bundle's digest. If archive is not empty, it also writes an OCI archive
// at that path.
func (b *Builder) Commit(ctx context.Context, archive string) (v1.Hash, error) {
	slices.SortFunc(b.app.Images, func(x, y Image) int { return strings.Compare(x.Name, y.Name) })
	if err := b.app.validate(); err != nil {
		return v1.Hash{}, err
	}
	config, err := b.putJSON(ApplicationType, b.app)
	if err != nil {
		return v1.Hash{}, err
	}
	application, err := b.putJSON(types.OCIManifestSchema1, v1.Manifest{
		SchemaVersion: 2, MediaType: types.OCIManifestSchema1, Config: config, Layers: b.app.layers(b.app.Platforms),
	})
	if err != nil {
		return v1.Hash{}, err
	}
	application.ArtifactType = ApplicationType
	root, err := b.putJSON(types.OCIImageIndex, v1.IndexManifest{
		SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: append(b.system, application),
		Annotations: map[string]string{annotationVersion: b.app.Version},
	})
	if err != nil {
		return v1.Hash{}, err
	}
	tag := strings.ReplaceAll(b.app.Version, "+", "_") // as Helm does, because a tag cannot contain "+"
	root.Annotations = map[string]string{annotationRefName: tag, annotationBundle: "true"}
	return root.Digest, b.layout.Commit(ctx, root, archive)
}

func (b *Builder) putJSON(kind types.MediaType, value any) (v1.Descriptor, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return v1.Descriptor{}, err
	}
	if len(data) > maxMetadataSize {
		return v1.Descriptor{}, invalidf("its values and list of images exceed %d MiB", maxMetadataSize>>20)
	}
	return b.layout.Put(kind, data)
}

// ChartArchive returns a reproducible chart archive. files holds the contents by path, such as "till/Chart.yaml".
func ChartArchive(files map[string][]byte) ([]byte, error) {
	var buffer bytes.Buffer
	compressed := gzip.NewWriter(&buffer)
	archive := tar.NewWriter(compressed)
	for _, path := range slices.Sorted(maps.Keys(files)) {
		header := &tar.Header{Name: path, Mode: 0o644, Size: int64(len(files[path])), ModTime: time.Unix(0, 0)}
		if err := archive.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := archive.Write(files[path]); err != nil {
			return nil, err
		}
	}
	err := errors.Join(archive.Close(), compressed.Close())
	return buffer.Bytes(), err
}
