package image

import (
	"os"
	"path/filepath"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// writeWith writes a file in unaligned pieces, as a tar does.
func writeWith(t *testing.T, behind *writeBehind, size int) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	require.NoError(t, err)
	w, piece := &writeBehindFile{writeBehind: behind, f: f}, make([]byte, bufferSize-512)
	for left := size; left > 0; left -= len(piece) {
		_, err := w.Write(piece[:min(left, len(piece))])
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	return f
}

func isOpen(f *os.File) bool {
	_, err := f.Stat()
	return err == nil
}

// cachedBytes returns how much of a file is in the page cache.
func cachedBytes(t *testing.T, path string, size int) (cached int) {
	t.Helper()
	f, err := os.Open(path)
	require.NoError(t, err)
	defer f.Close()
	mapped, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ, unix.MAP_SHARED)
	require.NoError(t, err)
	defer func() { require.NoError(t, unix.Munmap(mapped)) }()
	pages := make([]byte, size/os.Getpagesize())
	_, _, errno := unix.Syscall(unix.SYS_MINCORE,
		uintptr(unsafe.Pointer(&mapped[0])), uintptr(size), uintptr(unsafe.Pointer(&pages[0])))
	require.Zero(t, errno)
	for _, page := range pages {
		cached += int(page&1) * os.Getpagesize()
	}
	return cached
}

func TestWriteBehind_DropsLargeFileFromPageCache(t *testing.T) {
	t.Setenv("TMPDIR", "/var/tmp") // /tmp may be a tmpfs, which is nothing but page cache
	const size = 32 << 20
	var behind writeBehind
	defer behind.close()
	f := writeWith(t, &behind, size)
	require.Less(t, cachedBytes(t, f.Name(), size), size/4)
}

func TestWriteBehind_ClosesFileAfterLag(t *testing.T) {
	var behind writeBehind
	large := writeWith(t, &behind, writeBehindMin)
	require.True(t, isOpen(large))
	for range writeBehindMax/(writeBehindMin-1) + 1 {
		require.False(t, isOpen(writeWith(t, &behind, writeBehindMin-1)), "a small file is left to the kernel")
	}
	require.False(t, isOpen(large))
	last := writeWith(t, &behind, 3*writeBehindBatch)
	behind.close()
	require.False(t, isOpen(last))
}
