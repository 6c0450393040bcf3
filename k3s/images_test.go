package k3s

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

// links returns the target of each entry in K3s's image directory, or "" for a regular file.
func (m *machine) links() map[string]string {
	m.t.Helper()
	entries, err := os.ReadDir(m.path(upstream.ImagesDir))
	if !os.IsNotExist(err) {
		require.NoError(m.t, err)
	}
	all := map[string]string{}
	for _, entry := range entries {
		all[entry.Name()], _ = os.Readlink(filepath.Join(m.path(upstream.ImagesDir), entry.Name()))
	}
	return all
}

func TestLinkImages_LinksOnlyArchivesOfRunningImage(t *testing.T) {
	m := newMachine(t)
	require.NoError(t, linkImages(m.root))
	require.NoDirExists(t, m.path(upstream.ImagesDir), "the system brings none")

	m.write(upstream.ImagesDir+"mine.tar", "a person's")
	require.NoError(t, os.Symlink("/mnt/stick/other.tar", m.path(upstream.ImagesDir+"other.tar")))
	own := map[string]string{"mine.tar": "", "other.tar": "/mnt/stick/other.tar"}
	m.write(imageArchiveDir+"k3s-airgap-images-amd64.tar.zst", "of this K3s")
	m.write(imageArchiveDir+"shop.tar", "of this shop")
	want := map[string]string{
		"muster-k3s-airgap-images-amd64.tar.zst": imageArchiveDir + "k3s-airgap-images-amd64.tar.zst",
		"muster-shop.tar":                        imageArchiveDir + "shop.tar",
	}
	for name, target := range own {
		want[name] = target
	}
	for range 2 { // idempotent
		require.NoError(t, linkImages(m.root))
		require.Equal(t, want, m.links())
	}

	// An OS upgrade.
	require.NoError(t, os.Remove(m.path(imageArchiveDir+"shop.tar")))
	delete(want, "muster-shop.tar")
	require.NoError(t, linkImages(m.root))
	require.Equal(t, want, m.links())
	require.NoError(t, os.RemoveAll(m.path(imageArchiveDir)))
	require.NoError(t, linkImages(m.root))
	require.Equal(t, own, m.links())
}

func TestDriver_LinksImagesBeforeStart(t *testing.T) {
	m := newMachine(t)
	m.write(imageArchiveDir+"a.tar", "x")
	m.write("/usr/bin/die", "")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	require.Equal(t, map[string]string{"muster-a.tar": imageArchiveDir + "a.tar"}, m.links())
	require.NoError(t, d.Stop(t.Context()))

	// A failure to link is reported, but K3s still starts.
	require.NoError(t, os.RemoveAll(m.path(upstream.ImagesDir)))
	m.write(filepath.Clean(upstream.ImagesDir), "a file")
	require.NoError(t, os.Remove(m.path("/usr/bin/die")))
	before := len(m.starts())
	err := d.Apply(t.Context(), worker())
	require.ErrorIs(t, err, ErrIncomplete)
	require.ErrorContains(t, err, "link the OS image's container images")
	m.waitStarts(before + 1)
	require.NoError(t, d.Stop(t.Context()))
}
