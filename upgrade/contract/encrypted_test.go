package contract

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheckEncrypted_RequiresCryptoSupport(t *testing.T) {
	const modules = "usr/lib/modules/6.1.0-56/"
	tree := completeTree(t, buildInit(t))
	write := func(name, text string) {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(tree, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(tree, name), []byte(text), 0o755))
	}
	require.Len(t, CheckEncrypted(tree), 4, "cryptsetup and three modules")
	write("usr/sbin/cryptsetup", "program")
	write(modules+"modules.dep", "kernel/dm-crypt.ko.xz:\nkernel/xts.ko.xz:\n")
	write(modules+"modules.builtin", "kernel/crypto/cts.ko\n")
	require.Empty(t, CheckEncrypted(tree))

	write("boot/config-6.1.0-56", "CONFIG_A=y\nCONFIG_FS_ENCRYPTION=y\nCONFIG_B=y\n")
	require.Empty(t, CheckEncrypted(tree))
	write(modules+"config", "CONFIG_A=y\n# CONFIG_FS_ENCRYPTION is not set\n")
	missing := CheckEncrypted(tree)
	require.Len(t, missing, 1)
	require.Equal(t, "/"+modules+"config", missing[0].Path)
}
