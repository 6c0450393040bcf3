package image

import (
	"archive/tar"
	"bytes"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/internal/systemtest"
)

// For any layers, the tree model must predict what ends up on the disk.
func TestTreeModel_MatchesDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	part := rapid.SampledFrom([]string{"a", "b", "c"})
	path := rapid.Custom(func(t *rapid.T) string {
		p := part.Draw(t, "part")
		for range rapid.IntRange(0, 2).Draw(t, "depth") {
			p += "/" + part.Draw(t, "part")
		}
		return p
	})
	anEntry := rapid.Custom(func(r *rapid.T) file {
		name := path.Draw(r, "name")
		switch rapid.IntRange(0, 9).Draw(r, "kind") {
		case 0, 1:
			return dir(name)
		case 2:
			return symlink(name, rapid.SampledFrom([]string{"a", "/b", "../c", "../../a/b", "/"}).Draw(r, "link"))
		case 3:
			return hardlink(name, path.Draw(r, "target"))
		case 4:
			return file{name: name + "/" + opaqueMarker}
		case 5:
			return file{name: whiteoutPrefix + part.Draw(r, "hidden")}
		case 6: // an overlayfs whiteout
			return file{name: name, kind: tar.TypeChar}
		case 7:
			return file{
				name: name, kind: tar.TypeDir, pax: map[string]string{xattrPrefix + "trusted.overlay.opaque": "y"},
			}
		default:
			return file{name: name, body: rapid.StringN(0, 3, 3).Draw(r, "body")}
		}
	})
	layers := rapid.SliceOfN(rapid.SliceOfN(anEntry, 1, 8), 1, 3)
	rapid.Check(t, func(r *rapid.T) { requireAgreement(t, r, layers.Draw(r, "layers")) })
}

func TestTreeModel_RejectsHardLinkIntoReplacedDirectory(t *testing.T) {
	systemtest.Needs(t, "root")
	body := file{name: "a/b/f", body: "x"}
	requireAgreement(t, t, [][]file{{body, hardlink("a", "a/b/f")}})
	requireAgreement(t, t, [][]file{{body, symlink("l", "a/b"), hardlink("a", "l/f")}})
	requireAgreement(t, t, [][]file{{body}, {symlink("l", "a/b"), hardlink("a/b", "l/f")}})
}

func TestTreeModel_HardLinkBelongsToItsLayer(t *testing.T) {
	systemtest.Needs(t, "root")
	requireAgreement(t, t, [][]file{{symlink("a", "a")}, {hardlink("c/a", "a"), {name: "c/" + opaqueMarker}}})
}

type testingT interface {
	require.TestingT
	Helper()
}

func requireAgreement(t *testing.T, r testingT, layers [][]file) {
	r.Helper()
	to, err := os.MkdirTemp("", "agree")
	require.NoError(r, err)
	defer os.RemoveAll(to)
	a, err := newApplier(to, func(int) {})
	require.NoError(r, err)
	defer a.close()
	s := newTreeModel(true)
	for _, l := range layers {
		data := tarOf(t, l...)
		applied := a.add(t.Context(), bytes.NewReader(data), true, newBudget(1<<20))
		modelled := s.add(t.Context(), bytes.NewReader(data), true, newBudget(1<<20))
		require.Equal(r, modelled == nil, applied == nil, "survey: %v\ndisk: %v", modelled, applied)
		if applied != nil {
			require.ErrorIs(r, applied, ErrMalformed)
			return
		}
	}
	disk := newTreeModel(true)
	stream := streamTree(t.Context(), to)
	require.NoError(r, disk.add(t.Context(), stream, false, newBudget(1<<20)))
	require.NoError(r, stream.Close())
	require.Equal(r, describeTree(disk), describeTree(s))
	require.Equal(r, disk.used, s.used)
	require.GreaterOrEqual(r, s.peak, s.used)
}

func describeTree(s *treeModel) map[string]string {
	all := map[string]string{}
	s.each(func(name string, n *node) {
		switch {
		case n.children != nil:
			all[name] = "dir"
		case n.link != "":
			all[name] = "-> " + n.link
		default:
			all[name] = n.content
		}
	})
	return all
}

// Replacing a large file needs space for only one copy, but a file that a later layer removes still counts towards the
// peak.
func TestTreeModel_TracksPeakUsage(t *testing.T) {
	big := file{name: "usr/bin/k3s", body: string(make([]byte, 100*blockSize))}
	small := file{name: "usr/bin/k3s", body: "x"}
	for name, c := range map[string]struct {
		layers     [][]file
		used, peak int64
	}{
		"one layer":                           {[][]file{{big}}, 102, 102},
		"replaced by a file of the same size": {[][]file{{big}, {big}}, 102, 102},
		"replaced by a smaller file":          {[][]file{{big}, {small}}, 3, 102},
		"removed":                             {[][]file{{big}, {file{name: "usr/" + whiteoutPrefix + "bin"}}}, 1, 102},
		"a hard link remains":                 {[][]file{{big, hardlink("usr/k3s", "usr/bin/k3s")}, {small}}, 103, 103},
		"its directory is removed":            {[][]file{{big}, {file{name: "usr", body: "x"}}}, 1, 102},
		"there first, then more":              {[][]file{{big}, {small}, {file{name: "a", body: big.body}}}, 103, 103},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTreeModel(false)
			for _, l := range c.layers {
				require.NoError(t, s.add(t.Context(), bytes.NewReader(tarOf(t, l...)), true, newBudget(1<<30)))
			}
			require.Equal(t, c.used*blockSize, s.used)
			require.Equal(t, c.peak*blockSize, s.peak)
		})
	}
}
