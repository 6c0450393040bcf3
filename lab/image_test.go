package lab

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/image"
)

func TestWriteImage_SatisfiesImageContract(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	require.NoError(t, os.Chmod(dir, 0o700))
	require.NoError(t, WriteImage(dir, "v7", map[string]string{"usr/share/x": "x"}))
	require.Empty(t, contract.Check(dir, image.DefaultPlatform()))
	require.Empty(t, contract.Notes(dir, boot.NewLayout(nil)))
	source, err := image.Parse("dir:" + dir)
	require.NoError(t, err)
	opened, err := source.Open(t.Context(), image.Options{})
	require.NoError(t, err)
	require.Equal(t, "v7", opened.Identity().Version)
	require.Less(t, opened.Bytes(), int64(1<<20))
	require.NoError(t, opened.Close())

	require.True(t, isStub(filepath.Join(dir, "usr/bin/muster")))
	self, err := os.Executable()
	require.NoError(t, err)
	require.False(t, isStub(self))
	require.False(t, isStub(filepath.Join(dir, "usr/bin/k3s")), "missing file")
}
