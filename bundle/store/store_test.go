package store

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image"
)

func build(t *testing.T, version, tag string, layers ...string) bundletest.Bundle {
	return bundletest.Build(t, bundletest.Spec{
		Version: version, Charts: []bundletest.Chart{{Name: "till", Files: map[string]string{"README": version}}},
		Images: []bundletest.Image{{Name: "web:" + tag, Layers: layers}},
	})
}

func layerOf(b bundletest.Bundle, n int) v1.Hash {
	return b.Application.Images[0].Blobs[image.DefaultPlatform()][2+n].Digest // after the manifest and the configuration
}

func stage(t *testing.T, s Store, b bundletest.Bundle) error {
	staging, err := s.Stage(t.Context(), b.Source(t), b.Digest, image.Options{})
	if err != nil {
		return err
	}
	defer func() { require.NoError(t, staging.Close()) }()
	if err := staging.Pull(t.Context(), image.DefaultPlatform()); err != nil {
		return err
	}
	return staging.Commit()
}

func digestOf(b bundletest.Bundle) string { return b.Application.Digest.String() }

func corrupt(t *testing.T, path string) {
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	data[len(data)/2]++
	require.NoError(t, os.WriteFile(path, data, 0o600))
}

func TestStore_SharesBlobsAndKeepsThemAfterPrune(t *testing.T) {
	s := Store{Dir: filepath.Join(t.TempDir(), DirName)}
	first, second := build(t, "v1", "1", "base"), build(t, "v2", "2", "base", "new")
	require.False(t, s.Has(""))
	require.NoError(t, stage(t, s, first))
	require.NoError(t, os.Remove(second.BlobPath(layerOf(second, 0))))
	require.NoError(t, stage(t, s, second), "the shared layer is not read from the source")

	require.NoError(t, s.Pin([]string{digestOf(second)}))
	require.NoError(t, s.Prune(time.Hour))
	require.True(t, s.Has(digestOf(first)), "it may be about to become the target")
	require.NoError(t, s.Prune(0))
	require.False(t, s.Has(digestOf(first)))
	require.True(t, s.HasBundle(second.Digest.String()))
	loaded, err := s.Load(digestOf(second))
	require.NoError(t, err)
	require.Equal(t, second.Application, loaded)
	_, err = s.Copy(io.Discard, digestOf(second), layerOf(second, 0))
	require.NoError(t, err)
}

func TestStage_LeavesGoodApplicationWholeAfterBadBundle(t *testing.T) {
	for name, c := range map[string]struct {
		damage func(*testing.T, *bundletest.Bundle)
		err    error
	}{
		"altered layer": {func(t *testing.T, b *bundletest.Bundle) { corrupt(t, b.BlobPath(layerOf(*b, 1))) }, image.ErrDigest},
		"altered chart": {func(t *testing.T, b *bundletest.Bundle) {
			corrupt(t, b.BlobPath(b.Application.Charts[0].Archive.Digest))
		}, image.ErrDigest},
		"truncated layer": {func(t *testing.T, b *bundletest.Bundle) {
			require.NoError(t, os.Truncate(b.BlobPath(layerOf(*b, 1)), 1))
		}, image.ErrTruncated},
		"another bundle at the source": {func(_ *testing.T, b *bundletest.Bundle) {
			b.Digest.Hex = strings.Repeat("0", 64)
		}, image.ErrDigest},
	} {
		t.Run(name, func(t *testing.T) {
			s, good, bad := Store{Dir: t.TempDir()}, build(t, "v1", "1", "base"), build(t, "v2", "2", "base", "new")
			require.NoError(t, stage(t, s, good))
			c.damage(t, &bad)
			require.ErrorIs(t, stage(t, s, bad), c.err)
			require.False(t, s.Has(digestOf(bad)))
			_, err := s.Load(digestOf(bad))
			require.ErrorIs(t, err, ErrNotStaged)
			for _, d := range good.Application.Blobs(image.DefaultPlatform()) {
				_, err := s.Copy(io.Discard, digestOf(good), d.Digest)
				require.NoError(t, err)
			}
		})
	}
}

func TestChartPath_HasCorruptChartStagedAgain(t *testing.T) {
	s, b := Store{Dir: t.TempDir()}, build(t, "v1", "1")
	chart := b.Application.Charts[0]
	require.NoError(t, stage(t, s, b))
	path, err := s.ChartPath(digestOf(b), chart)
	require.NoError(t, err)
	corrupt(t, path)
	_, err = s.ChartPath(digestOf(b), chart)
	require.ErrorIs(t, err, ErrNotStaged)
	require.False(t, s.HasBundle(b.Digest.String()))
	_, err = s.Load(digestOf(b))
	require.NoError(t, err, "its images are still served")

	require.NoError(t, stage(t, s, b))
	require.True(t, s.Has(digestOf(b)))
	_, err = s.ChartPath(digestOf(b), chart)
	require.NoError(t, err)
}

func TestCheckTags_RefusesOtherContentUnderPinnedTag(t *testing.T) {
	s, first := Store{Dir: t.TempDir()}, build(t, "v1", "1", "old")
	reused := build(t, "v2", "1", "new").Application
	require.NoError(t, stage(t, s, first))
	require.NoError(t, s.CheckTags(reused), "the first bundle was never rolled out")
	require.NoError(t, s.Pin([]string{digestOf(first), first.Digest.String()}))
	require.ErrorIs(t, s.CheckTags(reused), ErrTagReused)
	require.NoError(t, s.CheckTags(build(t, "v2", "1", "old").Application))
	require.NoError(t, s.CheckTags(build(t, "v2", "2", "new").Application))
}

func TestCheckFree_StaysClearOfEvictionThreshold(t *testing.T) {
	const gib = 1 << 30
	require.NoError(t, checkFree(7*gib, 100*gib, gib))
	require.ErrorIs(t, checkFree(6*gib, 100*gib, gib), unix.ENOSPC)
	require.NoError(t, checkFree(0, 100*gib, 0), "a bundle that is already stored needs no space")
}

func TestStage_FitsASmallBundleIntoTheReservedBlocks(t *testing.T) {
	systemtest.Needs(t, "root")
	disk, dir := filepath.Join(t.TempDir(), "disk"), t.TempDir()
	require.NoError(t, process.Run(t.Context(), "mkfs.ext4", "-q", "-m", "50", disk, "32M"))
	require.NoError(t, process.Run(t.Context(), "mount", "-o", "loop", disk, dir))
	defer func() { require.NoError(t, unix.Unmount(dir, unix.MNT_DETACH)) }()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 16<<20), 0o600))
	free, err := image.FreeBytes(dir)
	require.NoError(t, err)
	require.Zero(t, free)
	require.NoError(t, stage(t, Store{Dir: filepath.Join(dir, DirName)}, build(t, "v1", "1", "base")))
}
