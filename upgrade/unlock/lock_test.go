package unlock

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/durable"
)

func newLock(t testing.TB, tpm *TPM) (path string, diskKey []byte) {
	t.Helper()
	path, diskKey = filepath.Join(t.TempDir(), "unlock.json"), []byte(rand.Text())
	require.NoError(t, tpm.Store(path, diskKey))
	return path, diskKey
}

func readLock(t testing.TB, path string) lockFile {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	f, err := decodeFile(text)
	require.NoError(t, err)
	return f
}

func TestDiskLock_OpensOnlyWithOwnTPM(t *testing.T) {
	tpm := emulatedTPM(t, t.TempDir())
	path, diskKey := newLock(t, tpm)
	key, err := tpm.Load(path)
	require.NoError(t, err)
	require.Equal(t, diskKey, key)

	_, err = emulatedTPM(t, t.TempDir()).Load(path)
	require.ErrorIs(t, err, ErrOtherMachine)
	_, err = OpenTPM(filepath.Join(t.TempDir(), "tpmrm0"))
	require.ErrorIs(t, err, ErrNoTPM)
}

func TestDiskLock_IsKeptIfSealingFails(t *testing.T) {
	tpm := emulatedTPM(t, t.TempDir())
	path, diskKey := newLock(t, tpm)
	require.Error(t, tpm.Store(path, make([]byte, 1000)), "too long for a TPM")
	key, err := tpm.Load(path)
	require.NoError(t, err)
	require.Equal(t, diskKey, key)
}

func TestDiskLock_ReportsMissingAndDamagedFile(t *testing.T) {
	tpm, path := emulatedTPM(t, t.TempDir()), filepath.Join(t.TempDir(), "unlock.json")
	_, err := tpm.Load(path)
	require.ErrorIs(t, err, fs.ErrNotExist)
	for _, text := range []string{"{", `{"version":1}`, `{"version":2}{}`} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		_, err = tpm.Load(path)
		require.ErrorAs(t, err, new(*durable.CorruptError), text)
	}
}

func TestDiskLock_StoresNoPlaintextSecret(t *testing.T) {
	path, diskKey := newLock(t, emulatedTPM(t, t.TempDir()))
	f := readLock(t, path)
	require.False(t, bytes.Contains(slices.Concat(f.Public, f.Private), diskKey))
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o600), info.Mode())
}

func FuzzDecodeFile(f *testing.F) {
	f.Add([]byte(`{"version":2,"public":"AQ==","disk_key":"AQ=="}`))
	f.Add([]byte(`{"version":1}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		lock, err := decodeFile(text)
		if err != nil {
			return
		}
		encoded, err := json.Marshal(lock)
		require.NoError(t, err)
		again, err := decodeFile(encoded)
		require.NoError(t, err)
		require.Equal(t, lock, again)
	})
}
