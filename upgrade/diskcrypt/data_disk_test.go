package diskcrypt

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Package datadisk tests formatting, power failures and adoption.
func TestDataDisk_UsesTPMIfCachedKeyIsDamaged(t *testing.T) {
	owner := newOwner(t)
	system, off := newDisk(t).start(t)
	defer off()
	require.NoError(t, system.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{owner.line}}))
	require.NoError(t, os.MkdirAll(filepath.Dir(system.cachedKeyPath()), 0o700))
	require.NoError(t, os.WriteFile(system.cachedKeyPath(), []byte("damaged"), 0o600))
	device := filepath.Join(t.TempDir(), "data.disk")
	runCommand(t, "truncate", "-s", "20M", device)

	data := &DataDisk{system}
	require.NoError(t, data.Format(t.Context(), device, "DATA", "7c1c1a52-5f0e-4c57-9d0b-3f6f6f1d2a10"))
	require.NoError(t, data.TestKey(t.Context(), device))
	require.NoError(t, data.on(device).testKey(t.Context(), []byte(owner.recoveryKey(t, system))))

	system.openTPM = noTPM
	err := data.TestKey(t.Context(), device)
	require.Error(t, err)
	require.NotErrorIs(t, err, ErrWrongKey, "another recovery key would not help")
}
