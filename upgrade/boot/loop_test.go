package boot

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// A container has only the device nodes that existed when it started.
func TestAttachLoop_CreatesMissingDeviceNode(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, make([]byte, 4096), 0o600))
	inNamespace(t, func() {
		require.NoError(t, mount("tmpfs", "/dev", "tmpfs", "mode=0755"))
		f, err := os.Open(file)
		require.NoError(t, err)
		defer f.Close()
		loop, err := AttachLoop(f, os.O_RDONLY, unix.LoopInfo64{Flags: unix.LO_FLAGS_READ_ONLY})
		require.NoError(t, err)
		require.NoError(t, loop.Close())
	})
}
