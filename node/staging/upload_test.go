package staging

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image"
)

func signedArchive(t *testing.T) *bytes.Reader {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	require.NoError(t, errors.Join(w.AddFS(os.DirFS(cosignTestdata+"image")), w.Close()))
	return bytes.NewReader(archive.Bytes())
}

// upload stages an archive, and requires that neither a file nor a descriptor is left.
func upload(t *testing.T, dir string, archive io.Reader, size int64) error {
	t.Helper()
	_, failure := client.StageUpload(t.Context(), dir, archive, size)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
	descriptors, err := filepath.Glob("/proc/self/fd/*")
	require.NoError(t, err)
	for _, fd := range descriptors {
		target, _ := os.Readlink(fd)
		require.NotContains(t, target, dir)
	}
	return failure
}

func TestStageUpload_SharesOnlyWhatTheSitesKeyHasSigned(t *testing.T) {
	for key, isTrusted := range map[string]bool{"ec.pub": true, "other.pub": false} {
		useMachine(t, keyConfig(t, key))
		archive := signedArchive(t)
		err := upload(t, t.TempDir(), archive, archive.Size())
		require.Error(t, err, "the machine has no slots")
		require.Equal(t, !isTrusted, errors.Is(err, image.ErrSignature), err)
		require.NotContains(t, err.Error(), uploadPrefix)
		if isTrusted {
			blobs, _ := filepath.Glob(os.Getenv(machineEnv) + "/images/blobs/sha256/*")
			require.NotEmpty(t, blobs, err)
		}
	}
}

func TestStageUpload_RejectsIncompleteOrInvalidArchive(t *testing.T) {
	useMachine(t, "cosign: false\n")
	dir := t.TempDir()
	cut := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(unix.ECONNRESET))
	require.ErrorIs(t, upload(t, dir, cut, 8), unix.ECONNRESET)
	require.ErrorIs(t, upload(t, dir, strings.NewReader("half"), 8), io.EOF)
	require.ErrorContains(t, upload(t, dir, strings.NewReader("text"), 4), image.ErrMalformed.Error())
	for _, size := range []int64{-1, 0, 1 << 62} {
		require.ErrorIs(t, upload(t, dir, nil, size), ErrInvalid)
	}
}

func TestStageUpload_FailsOnFullDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	useMachine(t, "cosign: false\n")
	cache := os.Getenv(machineEnv) + "/images"
	require.NoError(t, os.Mkdir(cache, 0o700))
	require.NoError(t, unix.Mount("tmpfs", cache, "tmpfs", 0, "size=4k"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(cache, 0)) })

	archive := signedArchive(t)
	require.ErrorIs(t, upload(t, cache, archive, archive.Size()), unix.ENOSPC)
	require.EqualValues(t, archive.Size(), archive.Len(), "nothing was read")
	require.ErrorIs(t, upload(t, t.TempDir(), archive, archive.Size()), unix.ENOSPC, "no other node could get the image")
}
