package unlock

import (
	"bytes"
	"encoding/base64"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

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

// cut returns a copy of the partition as a power failure would leave it right after a sync.
func (p partition) cut(t *testing.T, path string) partition {
	dir, err := os.Open(filepath.Dir(path))
	require.NoError(t, err)
	defer dir.Close()
	require.NoError(t, unix.Syncfs(int(dir.Fd())))
	to := filepath.Join(t.TempDir(), "oem")
	runCommand(t, "cp", string(p), to)
	return partition(to)
}

// has reports whether the lock's wrapped disk key appears anywhere in the raw partition.
func (p partition) has(t *testing.T, lock lockFile) bool {
	raw, err := os.ReadFile(string(p))
	require.NoError(t, err)
	return bytes.Contains(raw, []byte(base64.StdEncoding.EncodeToString(lock.DiskKey)))
}

func TestDiskLock_OverwritesPeerlessLockDespitePowerCut(t *testing.T) {
	others, _ := newSite(t, withoutTPM(2)...)
	key, disk := NewDiskKey(), newPartition(t)
	arrive := func(l *Lock) {
		for _, other := range others {
			require.NoError(t, other.SetClients(append(identities(others...), l.Identity())))
		}
		l.exchange = newLink(others...).exchange
		require.NoError(t, l.SetClients(identities(others...)))
		require.NoError(t, l.SetPeers(t.Context(), key, identities(others...)))
	}
	var first lockFile
	var cuts []partition
	disk.mounted(t, func(path string) {
		l, err := Create(path, noTPM{}, key)
		require.NoError(t, err)
		first = l.current()
		require.True(t, disk.has(t, first))
		l.step = func(string) { cuts = append(cuts, disk.cut(t, path)) }
		arrive(l)
		require.False(t, disk.has(t, first))
		l.step("end")
	})
	require.Len(t, cuts, 5)
	for i, cut := range cuts {
		cut.mounted(t, func(path string) {
			l, err := Open(path, noTPM{})
			require.NoError(t, err, "cut %d", i)
			require.Equal(t, key, newLink(others...).key(t, l), "cut %d", i)
			arrive(l) // as the agent does on each boot
			require.False(t, cut.has(t, first), "cut %d", i)
			require.True(t, cut.has(t, l.current()), "cut %d", i)
		})
	}
}

func TestDiskLock_OverwritesRemovedAndReplacedLocks(t *testing.T) {
	key, disk := NewDiskKey(), newPartition(t)
	disk.mounted(t, func(path string) {
		first, err := Create(path, noTPM{}, key)
		require.NoError(t, err)
		second, err := Create(path, noTPM{}, key)
		require.NoError(t, err)
		require.False(t, disk.has(t, first.current()))
		require.True(t, disk.has(t, second.current()))
		for range 2 {
			require.NoError(t, Remove(path))
			require.False(t, disk.has(t, second.current()))
		}
		require.NoFileExists(t, path)
	})
}
