package image

import (
	"archive/tar"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

// These tests cover images as real tools produce them.

func TestUnpack_ResolvesAbsolutePathsInImage(t *testing.T) {
	systemtest.Needs(t, "root")
	for name, files := range map[string][]file{
		"kaniko": {{name: "/", kind: tar.TypeDir}, dir("/usr"), {name: "/usr/perlbug", body: "x"}, hardlink(
			"/usr/perlthanks", "/usr/perlbug",
		)},
		"tar -P": {
			{name: "./", kind: tar.TypeDir},
			{name: "usr/perlbug", body: "x"},
			hardlink("usr/perlthanks", "/./usr/perlbug"),
		},
	} {
		layout, _ := layoutOf(t, "linux/amd64", tarOf(t, files...))
		to := t.TempDir()
		require.NoError(t, open(t, "ocifile:"+layout, Options{}).Unpack(t.Context(), to, nil), name)
		require.Equal(t, map[string]string{"usr": "dir", "usr/perlbug": "x", "usr/perlthanks": "x"},
			listTree(t, to), name)
	}
}

func TestOCILayout_TreatsTagsOfOneImageAsOne(t *testing.T) {
	out := t.TempDir()
	img := imageSpec{}.writeBlobs(t, out, tarOf(t, file{name: "x", body: "1"}))
	var entries []v1.Descriptor
	for _, tag := range []string{"latest", "v8"} {
		img.Annotations = map[string]string{annotationRefName: tag, annotationImageName: "docker.io/library/box:" + tag}
		entries = append(entries, img)
	}
	writeIndex(t, out, entries...)
	require.Equal(t, img.Digest.Hex, open(t, "ocifile:"+out, Options{}).Identity().ID)
}

func TestOCILayout_SelectsImageByName(t *testing.T) {
	entry := func(out, tag, platform, body string) v1.Descriptor {
		d := imageSpec{platform: platform}.writeBlobs(t, out, tarOf(t, file{name: "x", body: body}))
		d.Platform = nil // as Docker writes it
		d.Annotations = map[string]string{annotationRefName: tag, annotationImageName: "docker.io/library/box:" + tag}
		return d
	}
	out := t.TempDir()
	v7, v8, arm := entry(out, "v7", "linux/amd64", "7"), entry(out, "v8", "linux/amd64", "8"),
		entry(out, "arm", "linux/arm64", "9")
	latest := v8
	latest.Annotations = map[string]string{annotationRefName: "latest"}
	writeIndex(t, out, v7, v8, latest, arm)

	_, err := tryOpen(t, "ocifile:"+out, Options{})
	require.ErrorIs(t, err, ErrAmbiguous)
	require.ErrorContains(t, err, ": docker.io/library/box:v7, docker.io/library/box:v8, latest; select one by name, as in ocifile:PATH:docker.io/library/box:v7")
	for _, name := range []string{"v8", "box:v8", "docker.io/library/box:v8", "latest", v8.Digest.String()} {
		require.Equal(t, v8.Digest.Hex, open(t, "ocifile:"+out+":"+name, Options{}).Identity().ID, name)
	}
	require.Equal(t, arm.Digest.Hex, open(t, "ocifile:"+out, Options{Platform: "linux/arm64"}).Identity().ID,
		"there is one for that platform")
	_, err = tryOpen(t, "ocifile:"+out+":arm", Options{})
	require.ErrorIs(t, err, ErrPlatform)
	_, err = tryOpen(t, "ocifile:"+out+":v9", Options{})
	require.ErrorIs(t, err, ErrNotFound)
	require.ErrorContains(t, err, "docker.io/library/box:v7")
}

func TestDockerArchive_SelectsImageByName(t *testing.T) {
	systemtest.Needs(t, "root")
	saved := func(body string) v1.Image {
		layer := filepath.Join(t.TempDir(), "layer.tar")
		require.NoError(t, os.WriteFile(layer, tarOf(t, file{name: "x", body: body}), 0o600))
		l, err := tarball.LayerFromFile(layer)
		require.NoError(t, err)
		base, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: "amd64"})
		require.NoError(t, err)
		i, err := mutate.AppendLayers(base, l)
		require.NoError(t, err)
		return i
	}
	v7, v8 := saved("7"), saved("8")
	tag := func(text string) name.Reference {
		ref, err := name.ParseReference(text)
		require.NoError(t, err)
		return ref
	}
	archive := filepath.Join(t.TempDir(), "box:saved.tar") // a path may contain colons
	require.NoError(t, tarball.MultiRefWriteToFile(archive,
		map[name.Reference]v1.Image{tag("box:v8"): v8, tag("box:latest"): v8}))
	content := func(ref string) string {
		to := t.TempDir()
		require.NoError(t, open(t, ref, Options{}).Unpack(t.Context(), to, nil))
		return listTree(t, to)["x"]
	}
	require.Equal(t, "8", content("ocifile:"+archive))
	require.NoError(t, tarball.MultiRefWriteToFile(archive,
		map[name.Reference]v1.Image{tag("box:v7"): v7, tag("box:v8"): v8}))
	_, err := tryOpen(t, "ocifile:"+archive, Options{})
	require.ErrorIs(t, err, ErrAmbiguous)
	require.Equal(t, "7", content("ocifile:"+archive+":box:v7"))

	// docker save … | gzip
	data, err := os.ReadFile(archive)
	require.NoError(t, err)
	packed, scratch := filepath.Join(t.TempDir(), "saved.tar.gz"), t.TempDir()
	require.NoError(t, os.WriteFile(packed, gzipped(t, data), 0o600))
	i := open(t, "ocifile:"+packed+":v8", Options{Cache: scratch})
	require.NoError(t, i.Unpack(t.Context(), filepath.Join(t.TempDir(), "to"), nil))
	require.Empty(t, listTree(t, scratch))
}

func TestOCILayout_ReadsSkopeoDirectory(t *testing.T) {
	systemtest.Needs(t, "root")
	layout, digest := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	blobs := filepath.Join(layout, "blobs", "sha256") // skopeo's dir: format is flat, with a manifest.json
	require.NoError(t, os.Rename(filepath.Join(blobs, digest.Hex), filepath.Join(blobs, "manifest.json")))
	i := open(t, "ocifile:"+blobs, Options{})
	require.Equal(t, digest.Hex, i.Identity().ID)
	require.NoError(t, i.Unpack(t.Context(), t.TempDir(), nil))
}

func TestUnpack_ReadsEveryLayerMediaType(t *testing.T) {
	systemtest.Needs(t, "root")
	z, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	plain := func(l []byte) []byte { return l }
	packed := func(l []byte) []byte { return z.EncodeAll(l, nil) }
	for kind, pack := range map[types.MediaType]func([]byte) []byte{
		types.OCILayer: nil, types.OCILayerZStd: packed, types.OCIUncompressedLayer: plain,
		types.DockerLayer: nil, types.DockerUncompressedLayer: plain,
		"application/vnd.docker.image.rootfs.diff.tar.zstd": packed, types.DockerForeignLayer: nil,
		types.OCIRestrictedLayer: nil, types.OCIUncompressedRestrictedLayer: plain,
		"application/vnd.oci.image.layer.nondistributable.v1.tar+zstd": packed, "": plain, types.OCILayer + " ": packed, // mislabelled, which is common
	} {
		out := t.TempDir()
		d := imageSpec{
			platform: "linux/amd64",
			pack:     pack,
			edit:     func(m *v1.Manifest, _ *v1.ConfigFile) { m.Layers[0].MediaType = kind },
		}.writeBlobs(t, out, tarOf(t, file{name: "x", body: "1"}))
		writeIndex(t, out, d)
		to := t.TempDir()
		require.NoError(t, open(t, "ocifile:"+out, Options{}).Unpack(t.Context(), to, nil), kind)
		require.Equal(t, map[string]string{"x": "1"}, listTree(t, to), kind)
	}
}

func TestOpenImage_ExplainsNonOSArtifacts(t *testing.T) {
	none := func(m *v1.Manifest, c *v1.ConfigFile) { m.Layers, c.RootFS.DiffIDs = nil, nil }
	for want, how := range map[string]imageSpec{
		"layer 1 is encrypted": {
			edit: func(m *v1.Manifest, _ *v1.ConfigFile) { m.Layers[0].MediaType += "+encrypted" },
		},
		"no root file system (config media type: application/vnd.cncf.helm.config.v1+json)": {
			edit: func(m *v1.Manifest, c *v1.ConfigFile) {
				none(m, c)
				m.Layers, m.Config.MediaType = make([]v1.Descriptor, 1), "application/vnd.cncf.helm.config.v1+json"
				m.Layers[0].Digest = hashBytes(nil)
			},
		},
		"(media type application/wasm is not a rootfs layer)": {
			pack: func([]byte) []byte { return []byte(strings.Repeat("no tar", 200)) },
			edit: func(m *v1.Manifest, _ *v1.ConfigFile) { m.Layers[0].MediaType = "application/wasm" },
		},
	} {
		out := t.TempDir()
		writeIndex(t, out, how.writeBlobs(t, out, tarOf(t, file{name: "x", body: "1"})))
		i, err := tryOpen(t, "ocifile:"+out, Options{})
		if err == nil {
			err = i.Unpack(t.Context(), filepath.Join(t.TempDir(), "to"), nil)
			require.NoError(t, i.Close())
		}
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, want)
	}
	_, err := mediaType([]byte(`{"schemaVersion":1,"name":"box","fsLayers":[{"blobSum":"sha256:00"}]}`))
	require.ErrorIs(t, err, ErrMalformed)
	require.ErrorContains(t, err, "Docker schema 1")
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	_, err = tryOpen(t, "dir:"+layout, Options{})
	require.ErrorContains(t, err, "not a rootfs; use ocifile:PATH")
}

// rules_oci, kaniko and nix write an entry for each parent directory of a file.
func TestUnpack_RejectsDirectoryOverSystemLink(t *testing.T) {
	systemtest.Needs(t, "root")
	system := tarOf(t, dir("usr"), dir("usr/bin"), dir("usr/lib"), file{name: "usr/bin/sh", body: "x"},
		symlink("bin", "usr/bin"), symlink("lib", "/usr/lib"), symlink("usr/sbin", "bin"), symlink("srv", "usr/lib"))
	for name, c := range map[string]struct {
		layers [][]file
		want   string // empty if the image is accepted
	}{
		"bin": {[][]file{{dir("bin"), {name: "bin/tool"}}}, "layer 2 replaces the symlink /bin (to /usr/bin) with a directory"},
		"lib": {
			[][]file{{{name: "x"}}, {dir("lib"), dir("lib/modules"), {name: "lib/modules/x.ko"}}},
			"layer 3 replaces the symlink /lib (to /usr/lib) with a directory",
		},
		"Fedora's sbin":             {[][]file{{dir("usr/sbin")}}, "layer 2 replaces the symlink /usr/sbin (to /usr/bin) with a directory"},
		"a file without a folder":   {[][]file{{{name: "bin/tool"}}}, ""},
		"non-system symlink":        {[][]file{{dir("srv")}}, ""},
		"restored by a later layer": {[][]file{{dir("bin")}, {symlink("bin", "usr/bin")}}, ""},
	} {
		layers := [][]byte{system}
		for _, l := range c.layers {
			layers = append(layers, tarOf(t, l...))
		}
		layout, _ := layoutOf(t, "linux/amd64", layers...)
		to := filepath.Join(t.TempDir(), "to")
		err := open(t, "ocifile:"+layout, Options{}).Unpack(t.Context(), to, nil)
		if c.want == "" {
			require.NoError(t, err, name)
			continue
		}
		require.ErrorIs(t, err, ErrMalformed, name)
		require.ErrorContains(t, err, c.want, name)
		require.NoDirExists(t, to)
	}
}

// The archive comes from a real `docker save`. It is opened locally and through a peer.
func TestImport_SharesDockerArchiveWithPeers(t *testing.T) {
	systemtest.Needs(t, "root")
	saved, err := Parse("ocifile:testdata/docker/saved.tar:box:v1")
	require.NoError(t, err)
	cache := t.TempDir()
	kept, err := saved.Import(t.Context(), Options{Cache: cache, Platform: "linux/amd64"})
	require.NoError(t, err)
	socket, _ := fakeAgent(t, cache, nil)
	for _, from := range []Source{saved, kept} {
		i := open(t, from.String(), Options{Cache: t.TempDir(), PeerSocket: socket, Platform: "linux/amd64"})
		to := t.TempDir()
		require.NoError(t, i.Unpack(t.Context(), to, nil))
		require.Equal(t, "v1", i.Identity().Version)
		program, err := os.ReadFile(filepath.Join(to, "usr/bin/link"))
		require.NoError(t, err)
		require.Equal(t, "a program\n", string(program))
	}
}

// `docker save` writes such archives for images that were pulled partially or for another platform.
func TestOCILayout_ExplainsMissingLayers(t *testing.T) {
	const advice = "the archive is incomplete; pull the image for the target platform"
	blob := func(layout string, h v1.Hash) string { return filepath.Join(layout, "blobs", "sha256", h.Hex) }
	unpack := func(layout string) error {
		i, err := tryOpen(t, "ocifile:"+layout, Options{})
		if err == nil {
			err = i.Unpack(t.Context(), filepath.Join(t.TempDir(), "to"), nil)
			require.NoError(t, i.Close())
		}
		return err
	}
	for name, urls := range map[string][]string{advice: nil, "non-distributable": {"https://example.com/layer"}} {
		out := t.TempDir()
		var layer v1.Hash
		d := imageSpec{platform: "linux/amd64", edit: func(m *v1.Manifest, _ *v1.ConfigFile) {
			m.Layers[0].URLs, layer = urls, m.Layers[0].Digest
		}}.writeBlobs(t, out, tarOf(t, file{name: "x", body: "1"}))
		writeIndex(t, out, d)
		require.NoError(t, os.Remove(blob(out, layer)))
		err := unpack(out)
		require.ErrorIs(t, err, ErrNotFound)
		require.ErrorContains(t, err, name)
	}
	layout, manifest := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	require.NoError(t, os.Remove(blob(layout, manifest)))
	require.ErrorContains(t, unpack(layout), advice)

	saved := t.TempDir() // the legacy format
	config := `{"os":"linux","architecture":"amd64","rootfs":{"type":"layers","diff_ids":["` + hashBytes(nil).String() + `"]}}`
	require.NoError(t, os.WriteFile(saved+"/manifest.json", []byte(`[{"Config":"c.json","Layers":["a/layer.tar"]}]`), 0o600))
	require.ErrorContains(t, unpack(saved), "image configuration c.json: image not found: "+advice)
	require.NoError(t, os.WriteFile(saved+"/c.json", []byte(config), 0o600))
	require.ErrorContains(t, unpack(saved), "layer 1: a/layer.tar: image not found: "+advice)
}

func TestOpenImage_AcceptsImageWithoutPlatform(t *testing.T) {
	out := t.TempDir()
	writeIndex(t, out, imageSpec{}.writeBlobs(t, out, tarOf(t, file{name: "x", body: "1"})))
	require.Equal(t, "linux/amd64", open(t, "ocifile:"+out, Options{}).Identity().Platform)
}

func TestOpenImage_PrefersBaselineVariant(t *testing.T) {
	out := t.TempDir()
	entry := func(platform, body string) v1.Descriptor {
		return imageSpec{platform: platform}.writeBlobs(t, out, tarOf(t, file{name: "x", body: body}))
	}
	newer, any, attestation := entry("linux/amd64/v3", "3"), entry("linux/amd64", "1"), entry("unknown/unknown", "")
	any.ArtifactType = string(types.OCIConfigJSON) // as `crane index append` writes it
	list := entry("linux/amd64", "what is in it")
	list.ArtifactType = "application/spdx+json"
	index, err := blobWriter{filepath.Join(out, "blobs", "sha256")}.putJSON(types.OCIImageIndex, v1.IndexManifest{
		SchemaVersion: 2, MediaType: types.OCIImageIndex,
		Manifests: []v1.Descriptor{list, attestation, newer, any, entry("linux/arm64", "2")},
	})
	require.NoError(t, err)
	writeIndex(t, out, index)
	require.Equal(t, any.Digest.Hex, open(t, "ocifile:"+out, Options{}).Identity().ID)
	require.Equal(t, newer.Digest.Hex, open(t, "ocifile:"+out, Options{Platform: "linux/amd64/v3"}).Identity().ID)
	_, err = tryOpen(t, "ocifile:"+out, Options{Platform: "linux/riscv64"})
	require.ErrorContains(t, err, "image provides linux/amd64, linux/amd64/v3, linux/arm64")
}

func TestUnpack_SkipsAndReportsUnknownXattrs(t *testing.T) {
	systemtest.Needs(t, "root")
	out, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1", pax: map[string]string{
		xattrPrefix + "com.apple.provenance": "x", xattrPrefix + "trusted.overlay.origin": "x",
		xattrPrefix + "user.note": "kept", aclPrefix + "access": "user::rw-",
	}}, file{
		name: "l", kind: tar.TypeSymlink, link: "x",
		pax: map[string]string{xattrPrefix + "user.note": "no link has one"},
	}))
	var steps []string
	to := t.TempDir()
	require.NoError(t, open(t, "ocifile:"+out, Options{}).Unpack(t.Context(), to, func(p Progress) {
		steps = append(steps, p.Step)
	}))
	require.Contains(t, steps, "skipped unsupported attribute com.apple.provenance on 1 files")
	require.Contains(t, steps, "skipped unsupported attribute SCHILY.acl.access on 1 files")
	require.NotContains(t, strings.Join(steps, "\n"), "overlay")
	names := make([]byte, 1000)
	n, err := unix.Llistxattr(to+"/x", names)
	require.NoError(t, err)
	require.Equal(t, "user.note\x00", string(names[:n]))
}

func TestClampOwner_MapsInvalidIDsToNobody(t *testing.T) {
	for id, want := range map[int]int{
		0: 0, 1000: 1000, 70000: 70000, 1<<32 - 2: 1<<32 - 2, 1<<32 - 1: nobody, 1 << 33: nobody, -2: nobody,
	} {
		require.Equal(t, want, clampOwner(id))
	}
}

// Every format of GNU tar must yield the same tree.
func TestOpenImage_ReadsEveryGNUTarFormat(t *testing.T) {
	root := t.TempDir()
	long := strings.Repeat("long", 30)
	require.NoError(t, os.MkdirAll(filepath.Join(root, long, long), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(root, long, long, "x"), []byte("1"), 0o600))
	require.NoError(t, os.Symlink(long+"/"+long+"/x", filepath.Join(root, "link")))
	sparse := filepath.Join(root, "sparse")
	require.NoError(t, os.WriteFile(sparse, []byte("start"), 0o600))
	require.NoError(t, os.Truncate(sparse, 3<<20))
	want := open(t, "dir:"+root, Options{}).Identity().ID
	for _, form := range []string{
		"--format=gnu", "--format=gnu --sparse", "--format=pax", "--format=pax --sparse",
		"--format=pax --sparse --sparse-version=0.1", "--format=gnu --listed-incremental=SNAPSHOT",
	} {
		packed := filepath.Join(t.TempDir(), "x.tar")
		form = strings.ReplaceAll(form, "SNAPSHOT", packed+".snapshot")
		out, err := exec.Command("tar", append(strings.Fields(form), "-C", root, "-cf", packed,
			".")...).CombinedOutput()
		require.NoError(t, err, string(out))
		require.Equal(t, want, open(t, "file:"+packed, Options{}).Identity().ID, form)
	}
}
