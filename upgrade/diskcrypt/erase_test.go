package diskcrypt

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/boot"
)

func TestErase_DestroysEncryptedSecretsAndKeys(t *testing.T) {
	d, key := withToken(t)
	p, off := d.start(t)
	defer off()
	s := newTestSecrets(p)
	require.NoError(t, s.Encrypt(t.Context(), []byte(testRecoveryConfig)))
	oem := t.TempDir() // as muster-init mounts it
	require.NoError(t, unix.Mount(s.dir(), oem, "", unix.MS_BIND, ""))
	defer func() { require.NoError(t, unix.Unmount(oem, unix.MNT_DETACH)) }()
	for _, name := range []string{boot.EnvironmentFile, boot.UnlockDir} {
		require.NoError(t, unix.Mount(filepath.Join(p.OEM, name), filepath.Join(oem, name), "", unix.MS_BIND, ""))
	}

	require.NoError(t, SetEraseRequested(oem, true))
	require.NoError(t, Erase(t.Context(), p.Device, oem, func(string) {}))
	require.Error(t, tryRecoveryKey(t, p, key))
	require.False(t, HasSecrets(p.OEM))
	require.NoFileExists(t, filepath.Join(p.OEM, boot.RecoveryConfigFile))
	require.FileExists(t, filepath.Join(oem, boot.EnvironmentFile))
	require.NoError(t, os.Remove(p.path("")), "no key and no request is left")
}
