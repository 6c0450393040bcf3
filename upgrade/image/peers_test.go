package image

import (
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// fakeAgent serves a cache on a socket, as the agent serves its peers' blobs. It corrupts the blobs in wrong until the
// client reports bad data.
func fakeAgent(t *testing.T, cache string, wrong map[string]bool) (socket string, blamed *int) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "images.sock")
	listener, err := net.Listen("unix", socket)
	require.NoError(t, err)
	held := OpenBlobStore(cache)
	blamed = new(int)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			*blamed++
			clear(wrong)
			return
		}
		id := path.Base(r.URL.Path)
		if signed, is := ParseSignatureTag(id); is {
			if raw, err := held.Signatures(signed); err == nil {
				_, _ = w.Write(raw)
				return
			}
		}
		hex, _ := strings.CutPrefix(id, "sha256:")
		raw, err := os.ReadFile(held.path(v1.Hash{Algorithm: "sha256", Hex: hex}))
		if err != nil {
			http.Error(w, "nobody has it", http.StatusNotFound)
			return
		}
		if wrong[hex] {
			raw[len(raw)/2]++
		}
		_, _ = w.Write(raw)
	})}
	done := make(chan error, 1)
	go func() { done <- server.Serve(listener) }()
	t.Cleanup(func() {
		_ = server.Close()
		require.ErrorIs(t, <-done, http.ErrServerClosed)
	})
	return socket, blamed
}

// One node imports a signed image from a file. Another node, which is air-gapped, also requires the signature.
func TestImport_SharesSignedImageWithPeers(t *testing.T) {
	key, err := os.ReadFile("testdata/cosign/ec.pub")
	require.NoError(t, err)
	file, err := Parse("ocifile:testdata/cosign/image")
	require.NoError(t, err)
	first := t.TempDir()
	kept, err := file.Import(t.Context(), Options{Cache: first})
	require.NoError(t, err)
	require.Regexp(t, "^site:sha256:[0-9a-f]{64}$", kept.String())
	again, err := Parse(kept.String())
	require.NoError(t, err)

	socket, _ := fakeAgent(t, first, nil)
	o := Options{Cache: t.TempDir(), Key: key, PeerSocket: socket}
	i, err := again.Open(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, i.Pull(t.Context()))
	direct, err := file.Open(t.Context(), Options{})
	require.NoError(t, err)
	require.Equal(t, direct.Identity().ID, i.Identity().ID)
	some, whole := OpenBlobStore(o.Cache).HasImage("sha256:" + i.Identity().ID)
	require.True(t, some && whole, "the whole blob can be served to peers")
	require.False(t, OpenBlobStore(o.Cache).LastModified().IsZero())

	o.Key, err = os.ReadFile("testdata/cosign/other.pub")
	require.NoError(t, err)
	_, err = again.Open(t.Context(), o)
	require.ErrorIs(t, err, ErrSignature)
	_, err = again.Open(t.Context(), Options{PeerSocket: filepath.Join(t.TempDir(), "no.sock")})
	require.ErrorContains(t, err, "site peers")
	require.ErrorIs(t, err, ErrUnreachable)
}

func TestOpen_LyingPeerCannotReplaceSignatures(t *testing.T) {
	key, err := os.ReadFile("testdata/cosign/ec.pub")
	require.NoError(t, err)
	file, err := Parse("ocifile:testdata/cosign/image")
	require.NoError(t, err)
	seed, liar := t.TempDir(), t.TempDir()
	shared, err := file.Import(t.Context(), Options{Cache: seed})
	require.NoError(t, err)
	_, err = file.Import(t.Context(), Options{Cache: liar})
	require.NoError(t, err)
	signed, err := v1.NewHash(strings.TrimPrefix(shared.String(), "site:"))
	require.NoError(t, err)
	forged, err := openCache(liar)
	require.NoError(t, err)
	require.NoError(t, forged.putSignatures(signed, []v1.Descriptor{{MediaType: "text/plain", Digest: signed}}))
	socket, _ := fakeAgent(t, liar, nil)

	open(t, shared.String(), Options{Cache: seed, Key: key, PeerSocket: socket})

	victim := Options{Cache: t.TempDir(), Key: key, PeerSocket: socket}
	_, err = shared.Open(t.Context(), victim)
	require.Error(t, err)
	_, err = OpenBlobStore(victim.Cache).Signatures(signed)
	require.ErrorIs(t, err, os.ErrNotExist, "it would pass the forgery on")

	victim.PeerSocket, _ = fakeAgent(t, seed, nil)
	open(t, shared.String(), victim)
	_, err = OpenBlobStore(victim.Cache).Signatures(signed)
	require.NoError(t, err)
}

func TestImport_SharesRootfsAsImage(t *testing.T) {
	files := map[string]string{"etc/os-release": "IMAGE_VERSION=v1\n", "usr/lib/x": "1"}
	root, first := localTree(t, files), t.TempDir()
	from, err := Parse("dir:" + root.Dir)
	require.NoError(t, err)
	kept, err := from.Import(t.Context(), Options{Cache: first})
	require.NoError(t, err)
	socket, _ := fakeAgent(t, first, nil)
	for _, cache := range []string{first, t.TempDir()} { // on the importing node, and on a peer
		i := open(t, kept.String(), Options{Cache: cache, PeerSocket: socket})
		require.Equal(t, "v1", i.Identity().Version)
		to := t.TempDir()
		require.NoError(t, i.Unpack(t.Context(), to, nil))
		require.Equal(t, listTree(t, root.Dir), listTree(t, to))
	}

	o := Options{Cache: t.TempDir(), MinFree: 1 << 60}
	_, err = from.Import(t.Context(), o)
	require.ErrorIs(t, err, unix.ENOSPC)
	o.Key, err = os.ReadFile("testdata/cosign/ec.pub")
	require.NoError(t, err)
	_, err = from.Import(t.Context(), o)
	require.ErrorIs(t, err, ErrUnsigned)
	blobs, err := os.ReadDir(filepath.Join(o.Cache, "blobs", "sha256"))
	require.NoError(t, err)
	require.Empty(t, blobs, "nothing was packed")

	from, err = Parse("file:box.tar")
	require.NoError(t, err)
	_, err = from.Import(t.Context(), Options{Cache: first})
	require.ErrorIs(t, err, ErrReference)
	require.ErrorContains(t, err, "unpack it")
}

// One file serves a site with two architectures, and all nodes use the same digest for it.
func TestImport_SharesAllArchitectures(t *testing.T) {
	out := t.TempDir()
	amd64 := imageSpec{platform: "linux/amd64"}.writeBlobs(t, out, tarOf(t, file{name: "x", body: "amd64"}))
	arm64 := imageSpec{platform: "linux/arm64/v8"}.writeBlobs(t, out, tarOf(t, file{name: "x", body: "arm64"}))
	writeIndex(t, out, amd64, arm64)
	from, err := Parse("ocifile:" + out)
	require.NoError(t, err)
	first := t.TempDir()
	kept, err := from.Import(t.Context(), Options{Cache: first, Platform: "linux/amd64"})
	require.NoError(t, err)

	socket, _ := fakeAgent(t, first, nil)
	all := map[string]string{"linux/amd64": amd64.Digest.String(), "linux/arm64": arm64.Digest.String()}
	names := map[string]bool{}
	for platform, digest := range all {
		i := open(t, kept.String(), Options{Cache: t.TempDir(), PeerSocket: socket, Platform: platform})
		require.NoError(t, i.Pull(t.Context()))
		require.Equal(t, digest, "sha256:"+i.Identity().ID)
		name, found := i.Platforms()
		require.Equal(t, all, found)
		names[name] = true
	}
	require.Len(t, names, 1)

	// The same holds for an index in a registry. If it has one image, that image's digest is used.
	for _, listed := range [][]v1.Descriptor{{amd64, arm64}, {amd64}} {
		index, err := blobWriter{filepath.Join(out, "blobs", "sha256")}.putJSON(types.OCIImageIndex, v1.IndexManifest{
			SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: listed,
		})
		require.NoError(t, err)
		writeIndex(t, out, index)
		host := startRegistry(t, nil)
		push(t, out, host, "v1")
		name, found := open(t, "oci:"+host+"/os:v1", Options{Insecure: true}).Platforms()
		require.Len(t, found, len(listed))
		if len(listed) > 1 {
			require.Equal(t, index.Digest.String(), name)
		} else {
			require.Equal(t, amd64.Digest.String(), name)
		}
	}
}

// Docker lists all platforms of an image but saves only the pulled one. The site must see only that one.
func TestImport_OmitsPlatformsMissingFromArchive(t *testing.T) {
	out := t.TempDir()
	amd64 := imageSpec{platform: "linux/amd64"}.writeBlobs(t, out, tarOf(t, file{name: "x", body: "amd64"}))
	arm64 := imageSpec{platform: "linux/arm64/v8"}.writeBlobs(t, out, tarOf(t, file{name: "x", body: "arm64"}))
	index, err := blobWriter{filepath.Join(out, "blobs", "sha256")}.putJSON(types.OCIImageIndex, v1.IndexManifest{
		SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: []v1.Descriptor{amd64, arm64},
	})
	require.NoError(t, err)
	require.NoError(t, os.Remove(filepath.Join(out, "blobs", "sha256", arm64.Digest.Hex)))
	for _, listed := range [][]v1.Descriptor{{index}, {amd64, arm64}} {
		writeIndex(t, out, listed...)
		from, err := Parse("ocifile:" + out)
		require.NoError(t, err)
		first := t.TempDir()
		kept, err := from.Import(t.Context(), Options{Cache: first, Platform: "linux/amd64"})
		require.NoError(t, err)
		socket, _ := fakeAgent(t, first, nil)
		i := open(t, kept.String(), Options{Cache: t.TempDir(), PeerSocket: socket, Platform: "linux/amd64"})
		require.NoError(t, i.Pull(t.Context()))
		_, found := i.Platforms()
		require.Equal(t, map[string]string{"linux/amd64": amd64.Digest.String()}, found)
	}
}

func TestPull_RetriesAfterBadPeerData(t *testing.T) {
	file, err := Parse("ocifile:testdata/cosign/image")
	require.NoError(t, err)
	first := t.TempDir()
	kept, err := file.Import(t.Context(), Options{Cache: first})
	require.NoError(t, err)
	wrong := map[string]bool{}
	socket, blamed := fakeAgent(t, first, wrong)
	i, err := kept.Open(t.Context(), Options{Cache: t.TempDir(), PeerSocket: socket, timing: testTiming})
	require.NoError(t, err)
	wrong[i.layers[0].blob.Digest.Hex] = true
	require.NoError(t, i.Pull(t.Context()))
	require.Equal(t, 1, *blamed)
}

// Otherwise one node could make the others give up a release (staging.Attempts).
func TestPull_DoesNotBlameContentForBadCopyOfPeer(t *testing.T) {
	file, err := Parse("ocifile:testdata/cosign/image")
	require.NoError(t, err)
	liar := t.TempDir()
	kept, err := file.Import(t.Context(), Options{Cache: liar})
	require.NoError(t, err)
	socket, blamed := fakeAgent(t, liar, nil)
	i, err := kept.Open(t.Context(), Options{Cache: t.TempDir(), PeerSocket: socket, timing: testTiming})
	require.NoError(t, err)
	layer := i.layers[0].blob
	for _, size := range []int64{layer.Size, layer.Size - 1, layer.Size + 1} {
		require.NoError(t, os.WriteFile(OpenBlobStore(liar).path(layer.Digest), make([]byte, size), 0o600))
		err := i.Pull(t.Context())
		require.ErrorIs(t, err, errBadPeerData)
		require.False(t, isAny(err, ErrDigest, ErrTruncated), err)
	}
	require.Positive(t, *blamed)
}
