package k3s

import (
	"context"
	"log/slog"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/upstream"
)

func TestSyncSQLite_PutsACommitOnDiskWithinOneInterval(t *testing.T) {
	systemtest.Needs(t, "root")
	m, image := &machine{t: t, root: t.TempDir()}, filepath.Join(t.TempDir(), "disk")
	shell := func(script string) {
		out, err := exec.Command("sh", "-c", script, "sh", image, m.root).CombinedOutput()
		require.NoError(t, err, string(out))
	}
	shell(`mkfs.ext4 -q "$1" 16M && mount -o loop "$1" "$2"`)
	t.Cleanup(func() { shell(`umount "$2"`) })

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		w := &watcher{}
		go syncSQLite(ctx, m.root, w, slog.New(slog.DiscardHandler))
		time.Sleep(sqliteSyncInterval) // K3s has not started yet
		w.mu.Lock()
		w.state.Running = true
		w.mu.Unlock()
		w.changed.Notify()
		synctest.Wait()
		m.write(upstream.SQLiteWAL, "a commit")
		time.Sleep(sqliteSyncInterval)
		synctest.Wait()
	})

	// A copy of the mounted image lacks the page cache, like a disk after a power cut.
	shell(`cp "$1" "$1.cut" && umount "$2" && mount -o loop "$1.cut" "$2"`)
	requireFile(t, m.path(upstream.SQLiteWAL), "a commit")
}

func TestSyncWAL_SucceedsWithoutSQLite(t *testing.T) {
	require.NoError(t, syncWAL(t.TempDir()))
}
