package bundle_test

import (
	"bytes"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/upgrade/image"
)

const amd64, arm64 = "linux/amd64", "linux/arm64"

var both = []string{amd64, arm64}

func shop() bundletest.Spec {
	return bundletest.Spec{
		Version: "v9", Platforms: both,
		Charts: []bundletest.Chart{{Name: "till", Namespace: "shop", Values: "store: 1\n"}, {Name: "mqtt"}},
		Images: []bundletest.Image{
			{Name: "nginx:1", Layers: []string{"base", "web"}}, {Name: "registry.example/till:9", Layers: []string{"base"}},
		},
	}
}

func open(t *testing.T, ref string, o image.Options) (*bundle.Bundle, error) {
	t.Helper()
	source, err := image.Parse(ref)
	require.NoError(t, err)
	o.Insecure = true
	b, err := bundle.Open(t.Context(), source, o)
	if err == nil {
		t.Cleanup(func() { require.NoError(t, b.Close()) })
	}
	return b, err
}

// references returns a bundle's references as a layout, as an archive and in a registry.
func references(t *testing.T, b bundletest.Bundle) []string {
	t.Helper()
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	t.Cleanup(server.Close)
	tag, archive := strings.TrimPrefix(server.URL, "http://")+"/shop:v9", filepath.Join(t.TempDir(), "shop.tar")
	b.Push(t, tag)
	b.WriteArchive(t, archive)
	return []string{b.Ref(), "ocifile:" + archive, "oci:" + tag}
}

func TestOpen_PullsOnePlatformFromEverySource(t *testing.T) {
	spec := shop()
	spec.Key, spec.System = bundletest.NewKey(t), "ocifile:"+bundletest.ImageLayout(t, both, "os")
	built := bundletest.Build(t, spec)
	for _, ref := range references(t, built) {
		cache := t.TempDir()
		read := func(h v1.Hash) ([]byte, error) { return os.ReadFile(filepath.Join(cache, "blobs/sha256", h.Hex)) }
		b, err := open(t, ref, image.Options{Key: spec.Key.Public, Cache: cache})
		require.NoError(t, err, ref)
		require.Equal(t, built.Digest, b.Digest)
		require.NoError(t, b.Pull(t.Context(), b.Application.Blobs(arm64)))

		app, err := bundle.LoadApplication(b.Application.Digest, read)
		require.NoError(t, err)
		require.Equal(t, built.Application, app)
		require.Equal(t, "till", app.Charts[0].Name, "the charts keep their order")
		require.Equal(t, "docker.io/library/nginx:1", app.Images[0].Name)
		for _, d := range app.Blobs(arm64) {
			data, err := read(d.Digest)
			require.NoError(t, err)
			require.Len(t, data, int(d.Size))
		}
		_, err = read(app.Images[0].Blobs[amd64][0].Digest)
		require.ErrorIs(t, err, os.ErrNotExist, "the other platform is not pulled")

		source, err := image.Parse(ref)
		require.NoError(t, err)
		system, err := source.Open(t.Context(), image.Options{Key: spec.Key.Public, Platform: arm64, Insecure: true})
		require.NoError(t, err)
		require.Equal(t, b.System[arm64], "sha256:"+system.Identity().ID)
		require.NoError(t, system.Close())
	}
}

func TestOpen_RequiresSignatureOfIndex(t *testing.T) {
	key, spec := bundletest.NewKey(t), shop()
	spec.System = "ocifile:" + bundletest.ImageLayout(t, both, "os")
	unsigned := bundletest.Build(t, spec)
	for _, ref := range references(t, unsigned) {
		_, err := open(t, ref, image.Options{Key: key.Public})
		require.ErrorIs(t, err, image.ErrUnsigned, ref)
	}

	// An attacker lists a released OS image next to another application.
	b, err := open(t, unsigned.Ref(), image.Options{})
	require.NoError(t, err)
	system, err := v1.NewHash(b.System[image.DefaultPlatform()])
	require.NoError(t, err)
	key.Sign(t, unsigned.Layout, system)
	key.Sign(t, unsigned.Layout, b.Application.Digest)
	_, err = open(t, unsigned.Ref(), image.Options{Key: key.Public})
	require.ErrorIs(t, err, image.ErrSignature)

	spec.Key = bundletest.NewKey(t)
	_, err = open(t, bundletest.Build(t, spec).Ref(), image.Options{Key: key.Public})
	require.ErrorIs(t, err, image.ErrSignature)
}

func TestOpen_ReportsOtherImagesAsNotBundle(t *testing.T) {
	for _, ref := range []string{"ocifile:" + bundletest.ImageLayout(t, both), "dir:" + t.TempDir()} {
		_, err := open(t, ref, image.Options{Key: bundletest.NewKey(t).Public})
		require.ErrorIs(t, err, bundle.ErrNotBundle, ref)
	}
}

func TestPull_RejectsAlteredAndTruncatedBlobs(t *testing.T) {
	for want, damage := range map[error]func([]byte) []byte{
		image.ErrDigest:    func(data []byte) []byte { return append(data[1:], 'x') },
		image.ErrTruncated: func(data []byte) []byte { return data[1:] },
	} {
		built := bundletest.Build(t, shop())
		path := built.BlobPath(built.Application.Charts[0].Archive.Digest)
		data, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, damage(data), 0o600))
		b, err := open(t, built.Ref(), image.Options{Cache: t.TempDir()})
		require.NoError(t, err)
		require.ErrorIs(t, b.Pull(t.Context(), b.Application.Blobs(amd64)), want)
	}
}

func TestBuilder_ApplicationDigestDoesNotDependOnSystem(t *testing.T) {
	spec := shop()
	first, second := bundletest.Build(t, spec), bundletest.Build(t, spec)
	require.Equal(t, first.Digest, second.Digest)
	spec.System = "ocifile:" + bundletest.ImageLayout(t, both, "os")
	withSystem := bundletest.Build(t, spec)
	require.NotEqual(t, first.Digest, withSystem.Digest)
	require.Equal(t, first.Application.Digest, withSystem.Application.Digest)
}

func TestBuilder_ReplacesOnlyBundles(t *testing.T) {
	_, err := bundle.NewBuilder(bundletest.Build(t, shop()).Layout, "v10", true, both)
	require.NoError(t, err)
	_, err = bundle.NewBuilder(bundletest.ImageLayout(t, both), "v10", true, both)
	require.ErrorContains(t, err, "other images")
}

func TestBuilder_RejectsValuesInUTF16(t *testing.T) {
	b, err := bundle.NewBuilder(t.TempDir(), "v1", true, both)
	require.NoError(t, err)
	require.ErrorIs(t, b.AddChart("till", "shop", nil, "\xff\xfe{\x00}\x00", bundle.Policy{}), bundle.ErrInvalid)
}

func TestApplication_ChecksPlatformOnlyWithImages(t *testing.T) {
	spec := shop()
	app := bundletest.Build(t, spec).Application
	require.NoError(t, app.CheckPlatform(arm64))
	require.ErrorIs(t, app.CheckPlatform("linux/riscv64"), image.ErrPlatform)
	spec.Images = nil
	require.NoError(t, bundletest.Build(t, spec).Application.CheckPlatform("linux/riscv64"))
}

func TestNormalizeName_MatchesContainerd(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("a", 64)
	for text, want := range map[string]string{
		"nginx":                       "docker.io/library/nginx:latest",
		"docker.io/nginx:1":           "docker.io/library/nginx:1",
		"index.docker.io/team/app:1":  "docker.io/team/app:1",
		"localhost/app:1":             "localhost/app:1",
		"registry.example:5000/a/b":   "registry.example:5000/a/b:latest",
		"registry.example/a:1":        "registry.example/a:1",
		"quay.io/team/app:1" + digest: "quay.io/team/app" + digest,
		"Nginx":                       "",
		"nginx:":                      "",
		"":                            "",
	} {
		got, err := bundle.NormalizeName(text)
		require.Equal(t, want, got, text)
		require.Equal(t, want == "", err != nil, text)
	}
}

func TestPullArchive_KeepsAllPlatformsAndSignature(t *testing.T) {
	spec := shop()
	spec.Key, spec.System = bundletest.NewKey(t), "ocifile:"+bundletest.ImageLayout(t, both, "os")
	built := bundletest.Build(t, spec)
	for _, ref := range references(t, built) {
		b, err := open(t, ref, image.Options{})
		require.NoError(t, err)
		archive, err := b.PullArchive(t.Context())
		require.NoError(t, err)
		var data bytes.Buffer
		require.NoError(t, archive.Write(t.Context(), &data))
		require.LessOrEqual(t, int64(data.Len()), archive.Size())
		path := filepath.Join(t.TempDir(), "copy.tar")
		require.NoError(t, os.WriteFile(path, data.Bytes(), 0o600))

		copied, err := open(t, "ocifile:"+path, image.Options{Key: spec.Key.Public})
		require.NoError(t, err)
		require.Equal(t, built.Digest, copied.Digest)
		require.NoError(t, copied.Pull(t.Context(), copied.Application.Blobs(both...)))
		for _, platform := range both {
			system, err := copied.Contents(t.Context(), platform)
			require.NoError(t, err)
			require.NoError(t, copied.Pull(t.Context(), system.Layers))
		}
	}
}

func TestSourceOpen_RejectsBundleWithoutSystem(t *testing.T) {
	_, err := bundletest.Build(t, shop()).Source(t).Open(t.Context(), image.Options{})
	require.ErrorIs(t, err, image.ErrReference)
}
