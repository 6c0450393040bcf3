package k3s

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/k3s/upstream"
)

const airGapArchive = "k3s-airgap-images-amd64.tar.zst"

// preload starts PreloadImages for the OS image in staged, and returns its result.
func (m *machine) preload(ctx context.Context, staged *machine) <-chan error {
	result := make(chan error, 1)
	go func() {
		result <- PreloadImages(ctx, m.root, func(read func(string) error) error { return read(staged.root) })
	}()
	return result
}

func TestPreloadImages_WaitsUntilK3sHasReadTheArchive(t *testing.T) {
	for name, cancelled := range map[string]bool{"imported": false, "cancelled": true} {
		t.Run(name, func(t *testing.T) {
			m, staged := newMachine(t), newMachine(t)
			m.write(imageArchiveDir+airGapArchive, "old")
			m.write(upstream.ImagesDir+"mine.tar", "a user's")
			m.write(upstream.ImagesDir+preloadPrefix+airGapArchive+partialSuffix, "left by a power failure")
			staged.write(imageArchiveDir+airGapArchive, "new")
			staged.write(imageArchiveDir+"shop.tar", "an application")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			result := m.preload(ctx, staged)
			var archive *os.File
			require.Eventually(t, func() bool {
				var err error
				archive, err = os.Open(m.path(upstream.ImagesDir + preloadPrefix + airGapArchive))
				return err == nil
			}, time.Minute, time.Millisecond)
			require.Equal(t, map[string]string{"mine.tar": "", preloadPrefix + airGapArchive: ""}, m.links())
			content := make([]byte, 3)
			_, err := archive.Read(content)
			require.NoError(t, err)
			require.Equal(t, "new", string(content))
			require.Empty(t, result, "K3s is still reading")

			if cancelled {
				cancel()
				require.ErrorIs(t, <-result, context.Canceled)
				require.NoError(t, archive.Close())
			} else {
				require.NoError(t, archive.Close())
				require.NoError(t, <-result)
			}
			require.Equal(t, map[string]string{"mine.tar": ""}, m.links())
		})
	}
}

func TestPreloadImages_SkipsTheArchiveOfTheRunningImage(t *testing.T) {
	m, staged := newMachine(t), newMachine(t)
	m.write(imageArchiveDir+airGapArchive, "same")
	staged.write(imageArchiveDir+airGapArchive, "same")
	require.NoError(t, <-m.preload(t.Context(), staged))
	require.Empty(t, m.links())
}

func TestPreloadImages_DoesNotFillTheDisk(t *testing.T) {
	m, staged := newMachine(t), newMachine(t)
	var disk unix.Statfs_t
	require.NoError(t, unix.Statfs(m.root, &disk))
	staged.write(imageArchiveDir+airGapArchive, "")
	require.NoError(t, os.Truncate(staged.path(imageArchiveDir+airGapArchive), int64(disk.Bavail)*disk.Bsize/2)) // sparse
	require.ErrorIs(t, <-m.preload(t.Context(), staged), unix.ENOSPC)
	require.Empty(t, m.links())
}
