package image

import (
	"path/filepath"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestConvert_PreservesContent(t *testing.T) {
	systemtest.Needs(t, "root")
	out := t.TempDir()
	writeIndex(t, out, imageSpec{platform: "linux/amd64", edit: func(m *v1.Manifest, _ *v1.ConfigFile) {
		m.MediaType, m.Layers[0].MediaType = types.DockerManifestSchema2, types.DockerLayer
	}}.writeBlobs(t, out,
		tarOf(t, file{name: "x", body: "1"}), tarOf(t, file{name: "y", body: "2"}, file{name: "y", body: "3"})))
	i := open(t, "ocifile:"+out, Options{})
	to, archive := t.TempDir(), filepath.Join(t.TempDir(), "x.tar")
	digest, err := i.Convert(t.Context(), to, archive)
	require.NoError(t, err)
	for _, ref := range []string{"ocifile:" + to, "ocifile:" + archive} {
		converted := open(t, ref, Options{})
		require.Equal(t, Identity{ID: digest[7:], Version: "v1.2.3", Platform: "linux/amd64"}, converted.Identity())
		require.Equal(t, i.config.Digest, converted.config.Digest)
		_, cut := parseTOCPosition(converted.layers[0].blob.Annotations, converted.layers[0].blob.Size)
		require.True(t, cut)
		require.Equal(t, i.layers[1].blob.Digest, converted.layers[1].blob.Digest, "a layer with a duplicate entry is copied unchanged")
		tree := t.TempDir()
		require.NoError(t, converted.Unpack(t.Context(), tree, nil))
		require.Equal(t, map[string]string{"x": "1", "y": "3"}, listTree(t, tree))
	}
	again, err := open(t, "ocifile:"+to, Options{}).Convert(t.Context(), t.TempDir(), "")
	require.NoError(t, err)
	require.Equal(t, digest, again, "conversion is idempotent")

	_, err = open(t, "dir:"+tinyTree(t), Options{}).Convert(t.Context(), t.TempDir(), "")
	require.ErrorContains(t, err, "muster image pack")
}

func tinyTree(t *testing.T) string { return localTree(t, map[string]string{"x": "1"}).Dir }
