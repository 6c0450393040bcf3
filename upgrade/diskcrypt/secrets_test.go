package diskcrypt

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/boot"
)

const (
	token              = "a token that nobody may find"
	testRecoveryConfig = "#cloud-config\n"
)

// newTestSecrets returns the Secrets of a running test machine.
func newTestSecrets(p *Partition) *Secrets {
	s := NewSecrets(p.OEM)
	s.consoles, s.run, s.openTPM, s.Notify = nil, p.run, p.openTPM, p.Notify
	return s
}

// withToken returns a newly encrypted disk whose token is in several files and in a deleted one.
func withToken(t *testing.T) (d testDisk, key string) {
	t.Helper()
	d = newDisk(t)
	owner := newOwner(t)
	p, off := d.start(t)
	defer off()
	write := func(name, text string) {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(p.OEM, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(p.OEM, name), []byte(text), 0o600))
	}
	write("grubenv", "for GRUB")
	write("90_custom.yaml", token)
	write("muster/token.json", token)
	write("95_userdata/userdata.yaml", token)
	write("before.yaml", token)
	require.NoError(t, boot.SyncFS(p.OEM))
	require.NoError(t, os.Remove(p.OEM+"/before.yaml"))
	require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{owner.line}}))
	return d, owner.recoveryKey(t, p)
}

func requireSecrets(t *testing.T, s *Secrets, after string) {
	t.Helper()
	for _, name := range []string{"90_custom.yaml", "muster/token.json", "95_userdata/userdata.yaml"} {
		data, err := os.ReadFile(filepath.Join(s.dir(), name))
		require.NoError(t, err, after)
		require.Equal(t, token, string(data), after)
	}
}

func requireNoToken(t *testing.T, d testDisk, after string) {
	t.Helper()
	raw, err := os.ReadFile(d.oem())
	require.NoError(t, err)
	require.True(t, bytes.Contains(raw, []byte("for GRUB")), after)
	require.False(t, bytes.Contains(raw, []byte(token)), after)
}

func TestSecrets_EncryptLeavesNoPlaintextDespitePowerCut(t *testing.T) {
	d, _ := withToken(t)
	raw, err := os.ReadFile(d.oem())
	require.NoError(t, err)
	require.Equal(t, 4, bytes.Count(raw, []byte(token)))
	finish := func(t *testing.T, after string, d testDisk) {
		p, off := d.start(t)
		s := newTestSecrets(p)
		if _, err := os.Stat(s.dir()); err != nil {
			data, err := os.ReadFile(filepath.Join(p.OEM, "90_custom.yaml"))
			require.NoError(t, err, after)
			require.Equal(t, token, string(data), after)
			require.NoError(t, s.Encrypt(t.Context(), []byte(testRecoveryConfig)), after)
		} else {
			require.NoError(t, s.Open(t.Context()), after)
		}
		requireSecrets(t, s, after)
		entries, err := os.ReadDir(p.OEM)
		require.NoError(t, err)
		var names []string
		for _, e := range entries {
			names = append(names, e.Name())
		}
		const clear = "grubenv lost+found muster-disk muster-recovery.yaml muster-secrets"
		require.Equal(t, clear, strings.Join(names, " "), after)
		off()
		requireNoToken(t, d, after)
		runCommand(t, "e2fsck", "-f", "-n", d.oem())
	}
	p, off := d.start(t)
	s := newTestSecrets(p)
	steps := 0
	s.step = func(name string) {
		steps++
		finish(t, name, d.copy(t))
	}
	require.NoError(t, s.Encrypt(t.Context(), []byte(testRecoveryConfig)))
	require.Equal(t, 6, steps)
	off()
	finish(t, "end", d)
}

func TestSecrets_OpenWithDiskKey(t *testing.T) {
	d, key := withToken(t)
	p, off := d.start(t)
	require.NoError(t, newTestSecrets(p).Encrypt(t.Context(), []byte(testRecoveryConfig)))
	off()

	p, off = d.start(t)
	s := newTestSecrets(p)
	_, err := os.Stat(filepath.Join(s.dir(), "muster"))
	require.ErrorIs(t, err, os.ErrNotExist, "the secrets stay locked")
	require.NoError(t, s.Open(t.Context()))
	requireSecrets(t, s, "open")
	require.NoError(t, os.Remove(s.path(lockFile)))
	off()

	p, off = d.start(t)
	s = newTestSecrets(p)
	require.ErrorIs(t, s.Recover(t.Context(), "ABCD"), ErrWrongKey)
	require.NoError(t, s.Recover(t.Context(), key))
	off()
	p, off = d.start(t)
	s = newTestSecrets(p)
	require.NoError(t, s.Open(t.Context()))
	requireSecrets(t, s, "recovered")
	off()
}

// startWithSecrets boots a machine with encrypted secrets, and bind-mounts the unlock directory into them as
// muster-init does.
func (d testDisk) startWithSecrets(t *testing.T) (p *Partition, off func()) {
	t.Helper()
	p, stop := d.start(t)
	s := newTestSecrets(p)
	require.NoError(t, s.Open(t.Context()))
	requireSecrets(t, s, "shown")
	clear, shown := p.path(""), filepath.Join(s.dir(), boot.UnlockDir)
	require.NoError(t, unix.Mount(clear, shown, "", unix.MS_BIND, ""))
	p.OEM = s.dir()
	return p, func() {
		require.NoError(t, unix.Unmount(shown, 0))
		stop()
	}
}

func TestWipe_KeepsSecretsAndKeyDespitePowerCut(t *testing.T) {
	d, key := withToken(t)
	p, off := d.start(t)
	require.NoError(t, newTestSecrets(p).Encrypt(t.Context(), []byte(testRecoveryConfig)))
	off()

	restarted := func(t *testing.T, after string, d testDisk) {
		p, off := d.startWithSecrets(t)
		require.NoError(t, Wipe(t.Context(), p.Device, p.OEM, func(string) {}), after)
		require.Error(t, tryRecoveryKey(t, p, key), after)
		off()
		p, off = d.startWithSecrets(t)
		require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{newOwner(t).line}}), after)
		require.NoError(t, tryRecoveryKey(t, p, key), "%s: one key opens both", after)
		off()
		p, off = d.startWithSecrets(t)
		defer off()
		require.NoError(t, os.Remove(p.path(lockFile)))
		require.NoError(t, p.Open(t.Context(), Policy{}), "%s: the key of the secrets unlocks the disk", after)
	}
	p, off = d.startWithSecrets(t)
	steps := 0
	require.NoError(t, Wipe(t.Context(), p.Device, p.OEM, func(name string) {
		steps++
		restarted(t, name, d.copy(t))
	}))
	require.Equal(t, 2, steps)
	off()
	restarted(t, "end", d)
}
