// Package bundletest builds small bundles for tests, without Helm.
package bundletest

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/upgrade/image"
)

// Spec describes a bundle. It needs at least one chart or image.
type Spec struct {
	Version    string // default: v1
	NoRollback bool
	Platforms  []string // default: this machine's
	System     string   // reference of the OS image, such as "ocifile:" and the result of imagetest.Packed
	Charts     []Chart
	Uninstall  []string
	Images     []Image
	Key        *Key // signs the bundle, if set
}

// Chart describes a chart.
type Chart struct {
	Name      string
	Namespace string // default: "default"
	Values    string
	Policy    bundle.Policy
	// Files holds the contents by path, such as "templates/all.yaml". Chart.yaml is generated if it is missing.
	Files map[string]string
}

// Image describes a container image.
type Image struct {
	Name string
	// From is the reference of an existing image, such as "ocifile:app.tar". If it is empty, [ImageLayout] generates
	// one from Layers.
	From   string
	Layers []string
}

// Bundle is a bundle on disk.
type Bundle struct {
	Layout      string // an OCI layout directory
	Digest      v1.Hash
	Application *bundle.Application

	signature v1.Image // nil if unsigned
}

// Build writes a bundle to a temporary directory. Equal specifications yield equal digests.
func Build(t testing.TB, s Spec) Bundle {
	t.Helper()
	if s.Platforms == nil {
		s.Platforms = []string{image.DefaultPlatform()}
	}
	built, options := Bundle{Layout: t.TempDir()}, image.Options{Platform: s.Platforms[0], Insecure: true}
	open := func(ref string) *image.Artifact {
		source, err := image.Parse(ref)
		require.NoError(t, err)
		artifact, err := source.OpenArtifact(t.Context(), options)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, artifact.Close()) })
		return artifact
	}
	b, err := bundle.NewBuilder(built.Layout, cmp.Or(s.Version, "v1"), !s.NoRollback, s.Platforms)
	require.NoError(t, err)
	if s.System != "" {
		require.NoError(t, b.SetSystem(t.Context(), open(s.System)))
	}
	b.SetUninstall(s.Uninstall)
	for _, c := range s.Charts {
		require.NoError(t, b.AddChart(c.Name, cmp.Or(c.Namespace, "default"), c.Archive(t), c.Values, c.Policy))
	}
	for _, i := range s.Images {
		if i.From == "" {
			i.From = "ocifile:" + ImageLayout(t, s.Platforms, i.Layers...)
		}
		require.NoError(t, b.AddImage(t.Context(), i.Name, open(i.From)))
	}
	built.Digest, err = b.Commit(t.Context(), "")
	require.NoError(t, err)
	if s.Key != nil {
		built.signature = s.Key.Sign(t, built.Layout, built.Digest)
	}
	opened, err := bundle.Open(t.Context(), built.Source(t), options)
	require.NoError(t, err)
	built.Application = opened.Application
	require.NoError(t, opened.Close())
	return built
}

// Archive returns the chart as a .tgz file.
func (c Chart) Archive(t testing.TB) []byte {
	t.Helper()
	files := map[string][]byte{c.Name + "/Chart.yaml": fmt.Appendf(nil, "apiVersion: v2\nname: %s\nversion: 1.0.0\n", c.Name)}
	for path, text := range c.Files {
		files[c.Name+"/"+path] = []byte(text)
	}
	archive, err := bundle.ChartArchive(files)
	require.NoError(t, err)
	return archive
}

// ImageLayout returns an OCI layout with an index of one image per platform. Each string becomes an uncompressed layer
// with one file, and equal strings become the same blob. A last small layer names the platform.
func ImageLayout(t testing.TB, platforms []string, layers ...string) string {
	t.Helper()
	var index v1.ImageIndex = empty.Index
	for _, text := range platforms {
		platform, err := v1.ParsePlatform(text)
		require.NoError(t, err)
		img, err := mutate.ConfigFile(mutate.MediaType(empty.Image, types.OCIManifestSchema1), &v1.ConfigFile{
			OS: platform.OS, Architecture: platform.Architecture, RootFS: v1.RootFS{Type: "layers"},
		})
		require.NoError(t, err)
		for _, content := range append(layers[:len(layers):len(layers)], text) {
			var buffer bytes.Buffer
			w := tar.NewWriter(&buffer)
			require.NoError(t, w.WriteHeader(&tar.Header{Name: "data", Mode: 0o644, Size: int64(len(content))}))
			_, err = w.Write([]byte(content))
			require.NoError(t, err)
			require.NoError(t, w.Close())
			img, err = mutate.AppendLayers(img, static.NewLayer(buffer.Bytes(), types.OCIUncompressedLayer))
			require.NoError(t, err)
		}
		img = mutate.ConfigMediaType(img, types.OCIConfigJSON)
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Platform: platform}})
	}
	dir, err := layout.Write(t.TempDir(), empty.Index)
	require.NoError(t, err)
	require.NoError(t, dir.AppendIndex(index))
	return string(dir)
}

// Ref returns the reference of the layout.
func (b Bundle) Ref() string { return "ocifile:" + b.Layout }

// Source returns the parsed reference of the layout.
func (b Bundle) Source(t testing.TB) image.Source {
	t.Helper()
	source, err := image.Parse(b.Ref())
	require.NoError(t, err)
	return source
}

// BlobPath returns the file of a blob in the layout.
func (b Bundle) BlobPath(digest v1.Hash) string {
	return filepath.Join(b.Layout, "blobs", digest.Algorithm, digest.Hex)
}

// WriteArchive writes the layout, with its signature, as one tar file for a USB drive.
func (b Bundle) WriteArchive(t testing.TB, path string) {
	t.Helper()
	f, err := os.Create(path)
	require.NoError(t, err)
	w := tar.NewWriter(f)
	require.NoError(t, w.AddFS(os.DirFS(b.Layout)))
	require.NoError(t, w.Close())
	require.NoError(t, f.Close())
}

// Push uploads the bundle and its signature to HOST/REPOSITORY:TAG, over plain HTTP if necessary.
func (b Bundle) Push(t testing.TB, tag string, options ...remote.Option) {
	t.Helper()
	ref, err := name.NewTag(tag, name.Insecure)
	require.NoError(t, err)
	entries, err := layout.ImageIndexFromPath(b.Layout)
	require.NoError(t, err)
	index, err := entries.ImageIndex(b.Digest)
	require.NoError(t, err)
	if b.signature != nil {
		require.NoError(t, remote.Write(ref.Context().Tag("sha256-"+b.Digest.Hex+".sig"), b.signature, options...))
	}
	require.NoError(t, remote.WriteIndex(ref, index, options...))
}

// Key is a cosign key pair.
type Key struct {
	Public  []byte // PEM, for [image.Options.Key]
	private *ecdsa.PrivateKey
}

// NewKey generates a key pair.
func NewKey(t testing.TB) *Key {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	public, err := x509.MarshalPKIXPublicKey(private.Public())
	require.NoError(t, err)
	return &Key{Public: pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}), private: private}
}

// Sign adds a signature of digest to a layout, as `cosign save` stores it, and returns the signature's manifest.
func (k *Key) Sign(t testing.TB, dir string, digest v1.Hash) v1.Image {
	t.Helper()
	claim := fmt.Appendf(nil,
		`{"critical":{"image":{"docker-manifest-digest":%q},"type":"cosign container image signature"}}`, digest)
	sum := sha256.Sum256(claim)
	signature, err := ecdsa.SignASN1(rand.Reader, k.private, sum[:])
	require.NoError(t, err)
	manifest, err := mutate.Append(mutate.MediaType(empty.Image, types.OCIManifestSchema1), mutate.Addendum{
		Layer:       static.NewLayer(claim, "application/vnd.dev.cosign.simplesigning.v1+json"),
		Annotations: map[string]string{"dev.cosignproject.cosign/signature": base64.StdEncoding.EncodeToString(signature)},
	})
	require.NoError(t, err)
	kind := layout.WithAnnotations(map[string]string{"kind": "dev.cosignproject.cosign/sigs"})
	require.NoError(t, layout.Path(dir).AppendImage(manifest, kind))
	return manifest
}
