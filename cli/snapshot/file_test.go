package snapshot

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
	"github.com/muster-edge/muster/roles"
)

func TestClusterRestore_UploadsOnlyVerifiedAndConfirmedFile(t *testing.T) {
	var uploads atomic.Int32
	var restored atomic.Value
	runDir := clitest.ServeHandlers(t, []api.Handler{
		api.Handle(api.ImportSnapshot, func(_ context.Context, file api.Upload) (api.Snapshot, error) {
			uploads.Add(1)
			r, err := archive.NewReader(file)
			if err != nil {
				return api.Snapshot{}, err
			}
			defer r.Close()
			return api.Snapshot{Name: "of-" + r.Cluster}, r.Each(func(string, io.Reader) error { return nil })
		}),
		api.Handle(api.RestoreSnapshot, func(_ context.Context, req api.RestoreRequest) (api.Restore, error) {
			if !req.Confirm {
				return api.Restore{}, nil
			}
			restored.Store(req)
			return api.Restore{Step: roles.RestoreStarted}, nil
		}),
	})
	good, key := newArchive(t)
	_, otherKey := newArchive(t)
	restore := func(code int, file []byte, key, flag string) {
		t.Helper()
		path := filepath.Join(t.TempDir(), "home.age")
		require.NoError(t, os.WriteFile(path, file, 0o600))
		r := clitest.Run(t, "", "snapshot", "restore", path, "--identity", key, flag, "--timeout=0", "--run-dir", runDir)
		require.Equal(t, code, r.Code, r.Stderr)
	}
	restore(api.ExitRefused, good, otherKey, "--yes")
	restore(api.ExitRefused, good[:len(good)-1], key, "--yes")
	restore(api.ExitOK, good, key, "--dry-run")
	require.Zero(t, uploads.Load())
	restore(api.ExitOK, good, key, "--yes")
	require.Equal(t, api.RestoreRequest{Snapshot: "of-c0ffee", Confirm: true}, restored.Load())
}
