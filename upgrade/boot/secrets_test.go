package boot

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/durable"
)

// withSecrets returns a machine whose COS_OEM has secrets. script replaces muster, and simulates unlocking by renaming
// a directory.
func withSecrets(t *testing.T, script string) *initramfs {
	t.Helper()
	i := newInitramfs(t)
	oem := t.TempDir()
	require.NoError(t, os.MkdirAll(oem+"/muster-secrets/muster-disk", 0o755))
	for name, text := range map[string]string{
		"grubenv": "for GRUB", "muster-disk/unlock.json": "lock", "muster-recovery.yaml": "#cloud-config\n",
		"muster-secrets/grubenv": "", "muster-secrets/locked/token.json": "token", "muster-secrets/90_custom.yaml": "token",
	} {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(oem, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(oem, name), []byte(text), 0o600))
	}
	i.devices[labelOEM] = loopDevice(t, labelOEM, "-O", "encrypt", "-d", oem)
	require.True(t, SupportsFscrypt(i.devices[labelOEM]))
	i.secrets = true
	i.setMuster("'internal disk secrets'*) at=sysroot/oem/muster-secrets; " + script + " ;;")
	return i
}

func TestOpenSecrets_MountsSecretsOnOEM(t *testing.T) {
	inNamespace(t, func() {
		i := withSecrets(t, "mv $at/locked $at/muster; echo /oem")
		require.NoError(t, i.boot(SlotActive))
		require.Empty(t, i.report().Problems)
		oem, plain := i.path(sysroot+"/oem/"), i.path(plainOEM+"/")
		require.Equal(t, "token", i.read(sysroot+"/oem/90_custom.yaml"))
		require.Equal(t, "token", i.read(sysroot+"/oem/muster/token.json"))

		require.Equal(t, "for GRUB", i.read(sysroot+"/oem/grubenv"))
		f, err := os.OpenFile(oem+"grubenv", os.O_WRONLY, 0)
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("by hand!"), 0)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		require.Equal(t, "by hand!", i.read(plainOEM+"/grubenv"), "GRUB reads the unencrypted copy")
		require.NoError(t, durable.WriteFile(oem+"muster-disk/unlock.json", []byte("new lock"), 0o600))
		require.Equal(t, "new lock", i.read(plainOEM+"/muster-disk/unlock.json"), "the unencrypted lock file unlocks the secrets")
		require.NoError(t, os.WriteFile(oem+"91_more.yaml", nil, 0o600))
		require.NoFileExists(t, plain+"91_more.yaml")
	})
}

func TestOpenSecrets_FailureIsFatalExceptInRecovery(t *testing.T) {
	inNamespace(t, func() {
		i := withSecrets(t, "echo 'muster: this kernel cannot' >&2; exit 1")
		require.ErrorContains(t, i.boot(SlotActive), "this kernel cannot", "the boot must fail, so that GRUB falls back")
	})
	inNamespace(t, func() {
		i := withSecrets(t, "exit 1")
		require.NoError(t, i.boot(SlotRecovery))
		require.Contains(t, i.report().Problems[0], "/oem is locked")
		require.FileExists(t, i.path(sysroot+"/oem/muster-recovery.yaml"))
		require.NoFileExists(t, i.path(sysroot+"/oem/90_custom.yaml"))
	})
}

func TestOpenSecrets_EncryptsOnlyIfDiskIsEncrypted(t *testing.T) {
	m, _ := withMuster(t, "echo 'muster: this kernel cannot' >&2; exit 1\n")
	m.prefix = t.TempDir()
	require.NoError(t, os.MkdirAll(m.path("/oem/muster-disk"), 0o755))
	step := Step{Op: OpSecrets, Target: "/oem", Options: optionEncrypt}
	require.NoError(t, m.runStep(step))
	require.Empty(t, m.problems, "an unencrypted disk is reported separately")

	m.unlocked["/dev/vda6"] = "/dev/mapper/persistent"
	require.NoError(t, m.runStep(step))
	require.Len(t, m.problems, 1)
	require.Contains(t, m.problems[0], "the secrets in /oem are not encrypted: exit status 1: muster: this kernel cannot")
}
