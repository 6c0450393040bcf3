package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/grub"
)

func TestSetMenuPassword_SetsChangesAndRemoves(t *testing.T) {
	m := &Machine{OEM: t.TempDir()}
	path := filepath.Join(m.OEM, grub.PasswordFile)
	require.Equal(t, boot.UnlockDir, filepath.Dir(grub.PasswordFile), "GRUB cannot read the rest of an encrypted /oem")
	require.NoError(t, m.SetMenuPassword(""))
	require.NoDirExists(t, filepath.Dir(path))
	for _, hash := range []string{"first", "first", "second"} {
		require.NoError(t, m.SetMenuPassword(hash))
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, grub.EncodePassword(hash), text)
	}
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.EqualValues(t, 0o600, info.Mode().Perm())
	require.NoError(t, m.SetMenuPassword(""))
	require.NoFileExists(t, path)
}
