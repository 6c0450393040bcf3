package image

import (
	"encoding/hex"
	"io"
	"maps"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

func requireSums(t *testing.T, i *Image, dir string, files map[string]string) {
	t.Helper()
	for name, body := range files {
		require.Equal(t, digestOf([]byte(body)), hex.EncodeToString(i.Sums().Lookup(filepath.Join(dir, name))), name)
	}
}

func TestFileSum_ReusesHashOnlyForWholeLocalFile(t *testing.T) {
	const text = "0123456789"
	listed := digestOf([]byte("what the list says"))
	for name, c := range map[string]struct {
		listedAt Range
		size     int64
		read     int64 // bytes that the file occupies in the tar
		want     string
	}{
		"the file":                 {Range{2, 6}, 4, 4, listed},
		"a longer file there":      {Range{2, 6}, 5, 5, digestOf([]byte("23456"))},
		"a file at another offset": {Range{3, 7}, 4, 4, digestOf([]byte("2345"))},
		"a sparse file":            {Range{2, 6}, 4, 3, ""},
	} {
		layer := &layerReader{r: strings.NewReader(text), rebuilt: &rebuiltTar{}}
		layer.rebuilt.knownDigests.Store(c.listedAt, "sha256:"+listed)
		_, err := io.CopyN(io.Discard, layer, 2)
		require.NoError(t, err)
		sum := newFileSum(layer, c.size)
		_, err = io.CopyN(sum, layer, c.read)
		require.NoError(t, err)
		require.Equal(t, c.want, hex.EncodeToString(sum.sum()), name)
	}
}

func TestFileSum_DoesNotRehashListedFiles(t *testing.T) {
	files, layer := smallSystem(t)
	host := startRegistry(t, nil)
	push(t, chunkedLayout(t, layer(files), nil), host, "v2")
	i := open(t, "oci:"+host+"/os:v2", Options{Insecure: true})
	i.Reuse(localTree(t, files))
	require.NoError(t, i.Pull(t.Context()))
	raw, err := i.openLayer(t.Context(), i.layers[0])
	require.NoError(t, err)
	defer raw.Close()
	r, listed := &layerReader{r: raw, rebuilt: raw.(*rebuiltTar)}, 0
	require.NoError(t, eachEntry(t.Context(), r, true, newBudget(1<<30), func(e *entry) error {
		sum := newFileSum(r, e.Size)
		_, err := io.Copy(sum, e.content)
		if sum.knownDigest != "" {
			listed++
		}
		return err
	}))
	require.Equal(t, len(files), listed)
}

// The rebuilt layer is correct byte for byte, so its digest does not expose the false TOC.
func TestFileSum_IgnoresSwappedNamesInTOC(t *testing.T) {
	systemtest.Needs(t, "root")
	files, layer := smallSystem(t)
	files["usr/lib/01"] = noise(len(files["usr/lib/00"]) + 1)[1:]
	next := maps.Clone(files)
	next["usr/lib/07"] = "another"
	other := map[string]string{"usr/lib/00": "usr/lib/01", "usr/lib/01": "usr/lib/00"}
	swap := rewriteTOC(t, func(c *toc, lines *[]splitEntry) {
		for n, f := range c.Entries {
			if name, ok := other[f.Name]; ok {
				c.Entries[n].Name = name
			}
		}
		for n, line := range *lines {
			if name, ok := other[line.name()]; ok {
				(*lines)[n].setName(name)
			}
		}
	})
	host := startRegistry(t, nil)
	push(t, chunkedLayout(t, layer(next), swap), host, "v2")
	i, to := open(t, "oci:"+host+"/os:v2", Options{Insecure: true}), t.TempDir()
	i.Reuse(localTree(t, files))
	require.NoError(t, i.Unpack(t.Context(), to, nil))
	require.Len(t, i.blobs.(*registry).rebuilt, 1)
	require.NotEqual(t, next["usr/lib/00"], next["usr/lib/01"])
	requireSums(t, i, to, next)
}
