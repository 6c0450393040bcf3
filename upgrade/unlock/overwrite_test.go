package unlock

import (
	"bytes"
	"encoding/base64"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestMain(m *testing.M) {
	systemtest.IsolateMounts()
	os.Exit(m.Run())
}

// partition is the path of an ext4 image file.
type partition string

func newPartition(t *testing.T) partition {
	systemtest.Needs(t, "root")
	p := filepath.Join(t.TempDir(), "oem")
	runCommand(t, "mkfs.ext4", "-q", "-b", "1024", p, "3m")
	return partition(p)
}

func runCommand(t testing.TB, name string, args ...string) {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s %q: %s", name, args, out)
}

// mounted calls do with the path of the lock on the partition.
func (p partition) mounted(t *testing.T, do func(path string)) {
	dir := t.TempDir()
	runCommand(t, "mount", "-o", "loop", string(p), dir)
	// Unmount lazily, because a child forked by another test briefly holds this process's files.
	defer runCommand(t, "umount", "--lazy", dir)
	do(filepath.Join(dir, "unlock.json"))
}

// has reports whether the lock's sealed disk key appears anywhere in the raw partition.
func (p partition) has(t *testing.T, lock lockFile) bool {
	raw, err := os.ReadFile(string(p))
	require.NoError(t, err)
	return bytes.Contains(raw, []byte(base64.StdEncoding.EncodeToString(lock.Private)))
}

func TestDiskLock_OverwritesRemovedAndReplacedLocks(t *testing.T) {
	tpm, key, disk := emulatedTPM(t, t.TempDir()), []byte("a disk key"), newPartition(t)
	disk.mounted(t, func(path string) {
		require.NoError(t, tpm.Store(path, key))
		first := readLock(t, path)
		require.NoError(t, tpm.Store(path, key))
		second := readLock(t, path)
		require.False(t, disk.has(t, first))
		require.True(t, disk.has(t, second))
		for range 2 {
			require.NoError(t, Remove(path))
			require.False(t, disk.has(t, second))
		}
		require.NoFileExists(t, path)
	})
}
