package bundle

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/muster-edge/muster/upgrade/image"
)

// Application is the validated content of a bundle's application. Its JSON form is the configuration blob of the
// application's manifest.
type Application struct {
	// Digest is the digest of the manifest. It identifies the application, and does not depend on the OS image.
	Digest v1.Hash `json:"-"`
	// Version is the bundle's version, for display. It has the syntax of an image tag, and may also contain "+".
	Version string `json:"version"`
	// Rollback is false if the previous application must not be installed again when this one fails, for example
	// because of an irreversible migration.
	Rollback bool `json:"rollback"`
	// Platforms are those for which the bundle has every image, sorted: "linux/amd64".
	Platforms []string `json:"platforms"`
	// Charts are installed in this order. Their names are unique.
	Charts []Chart `json:"charts,omitempty"`
	// Uninstall names releases of earlier bundles, as NAMESPACE/NAME. A site removes them once this bundle has passed.
	Uninstall []string `json:"uninstall,omitempty"`
	// Images have unique names.
	Images []Image `json:"images,omitempty"`

	metadata []v1.Descriptor // the manifest and its configuration
}

// Chart is one Helm release.
type Chart struct {
	Name      string `json:"name"` // of the release, and the key of the site's values
	Namespace string `json:"namespace"`
	Archive   Blob   `json:"archive"` // a .tgz file, as `helm package` writes it
	// Values is a YAML mapping, or empty. It overrides the chart's own values, and the site's values override it.
	Values string `json:"values,omitempty"`
	Policy
}

// Image is one container image, byte for byte as its registry serves it.
type Image struct {
	// Name is the name that containerd requests: HOST/REPOSITORY:TAG or HOST/REPOSITORY@DIGEST. See [NormalizeName].
	Name string `json:"name"`
	// Manifest is the index or manifest that Name resolves to. An index may list platforms that the bundle lacks.
	Manifest Blob `json:"manifest"`
	// Blobs holds everything else that a pull needs, for each of [Application.Platforms]: further manifests, the
	// configuration and the layers.
	Blobs map[string][]Blob `json:"blobs"`
}

// Blob identifies content of a bundle.
type Blob struct {
	// MediaType is the original one. A registry must serve a manifest with it as Content-Type.
	MediaType types.MediaType `json:"mediaType"`
	Digest    v1.Hash         `json:"digest"`
	Size      int64           `json:"size"`
}

func blobOf(d v1.Descriptor) Blob {
	return Blob{MediaType: d.MediaType, Digest: d.Digest, Size: d.Size}
}

// IsManifest reports whether b is a container image's manifest or index.
func (b Blob) IsManifest() bool { return b.MediaType.IsImage() || b.MediaType.IsIndex() }

// Descriptor returns b as the application's manifest lists it, which is how it must be requested from a bundle.
func (b Blob) Descriptor() v1.Descriptor {
	d := v1.Descriptor{MediaType: imageBlobType, Digest: b.Digest, Size: b.Size}
	if b.MediaType == ChartType {
		d.MediaType = ChartType
	}
	return d
}

// CheckPlatform returns [image.ErrPlatform] if the application has images, but not for platform.
func (a *Application) CheckPlatform(platform string) error {
	if len(a.Images) == 0 || slices.Contains(a.Platforms, platform) {
		return nil
	}
	return fmt.Errorf("%w: expected %s, but the images of bundle %s are for %s; add it to `platforms` in bundle.yaml",
		image.ErrPlatform, platform, a.Version, strings.Join(a.Platforms, ", "))
}

// Blobs returns everything that a node of the given platforms must store, each blob once: the application's manifest
// and configuration, the charts and the images.
func (a *Application) Blobs(platforms ...string) []v1.Descriptor {
	return slices.Concat(a.metadata, a.layers(platforms))
}

// layers returns the distinct blobs of the charts and of the images for the given platforms.
func (a *Application) layers(platforms []string) (all []v1.Descriptor) {
	seen := map[v1.Hash]bool{}
	for _, b := range a.content(platforms) {
		if !seen[b.Digest] {
			seen[b.Digest] = true
			all = append(all, b.Descriptor())
		}
	}
	return all
}

// content is like layers, with repetitions.
func (a *Application) content(platforms []string) (all []Blob) {
	for _, c := range a.Charts {
		all = append(all, c.Archive)
	}
	for _, i := range a.Images {
		all = append(all, i.Manifest)
		for _, platform := range platforms {
			all = append(all, i.Blobs[platform]...)
		}
	}
	return all
}

// LoadApplication reads and validates the application with the given digest. It calls read for the manifest and its
// configuration, and verifies both against their digests.
func LoadApplication(digest v1.Hash, read func(v1.Hash) ([]byte, error)) (*Application, error) {
	verified := func(d v1.Descriptor) ([]byte, error) {
		if err := validateDigest(d.Digest); err != nil {
			return nil, err
		}
		data, err := read(d.Digest)
		if err == nil && digestOf(data) != d.Digest {
			return nil, fmt.Errorf("blob %s: %w", d.Digest, image.ErrDigest)
		}
		return data, err
	}
	manifest, err := verified(v1.Descriptor{Digest: digest})
	if err != nil {
		return nil, fmt.Errorf("read the application: %w", err)
	}
	return decode(manifest, verified)
}

func digestOf(data []byte) v1.Hash {
	digest, _, _ := v1.SHA256(bytes.NewReader(data)) // reading memory cannot fail
	return digest
}

// decode returns the application of a manifest. read returns a verified blob.
func decode(manifest []byte, read func(v1.Descriptor) ([]byte, error)) (*Application, error) {
	m, err := v1.ParseManifest(bytes.NewReader(manifest))
	if err != nil {
		return nil, invalidf("the application's manifest: %v", err)
	}
	if m.Config.MediaType != ApplicationType {
		return nil, invalidf("the application's configuration has the media type %q", m.Config.MediaType)
	}
	config, err := read(m.Config)
	if err != nil {
		return nil, fmt.Errorf("read the application's configuration: %w", err)
	}
	a := &Application{Digest: digestOf(manifest)}
	a.metadata = []v1.Descriptor{
		{MediaType: types.OCIManifestSchema1, Digest: a.Digest, Size: int64(len(manifest))},
		{MediaType: ApplicationType, Digest: m.Config.Digest, Size: int64(len(config))},
	}
	// Ignoring a newer field could install something that its author did not intend.
	decoder := json.NewDecoder(bytes.NewReader(config))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(a); err != nil || !json.Valid(config) {
		return nil, invalidf("the application's configuration is malformed, or needs a newer Muster: %v", err)
	}
	if err := a.validate(); err != nil {
		return nil, err
	}
	// Registries and copying tools keep only the blobs that the manifest lists.
	sizes := map[v1.Hash]int64{}
	for _, d := range m.Layers {
		sizes[d.Digest] = d.Size
	}
	for _, b := range a.content(a.Platforms) {
		if size, listed := sizes[b.Digest]; !listed || size != b.Size {
			return nil, invalidf("the application's manifest does not list blob %s with %d bytes", b.Digest, b.Size)
		}
	}
	return a, nil
}
