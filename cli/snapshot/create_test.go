package snapshot

import (
	"bytes"
	"crypto/ed25519"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"

	"filippo.io/age/agessh"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/k3s/snapshot/archive"
)

// newArchive returns a snapshot of the cluster c0ffee, and the path of an SSH key that opens it.
func newArchive(t *testing.T) (file []byte, keyPath string) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	block, err := ssh.MarshalPrivateKey(private, "")
	require.NoError(t, err)
	dir := t.TempDir()
	keyPath = filepath.Join(dir, "id_ed25519")
	require.NoError(t, os.WriteFile(keyPath, pem.EncodeToMemory(block), 0o600))
	sshKey, err := ssh.NewPublicKey(public)
	require.NoError(t, err)
	recipient, err := agessh.NewEd25519Recipient(sshKey)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, archive.TokenFile), []byte("secret"), 0o600))
	var out bytes.Buffer
	require.NoError(t, archive.Write(&out, archive.Header{Cluster: "c0ffee"}, dir, []string{archive.TokenFile}, recipient))
	return out.Bytes(), keyPath
}

func TestSave_ReplacesFileOnlyWithVerifiedSnapshot(t *testing.T) {
	good, keyPath := newArchive(t)
	forOthers, _ := newArchive(t)
	key, err := readIdentity(keyPath)
	require.NoError(t, err)
	dir := t.TempDir()
	path := filepath.Join(dir, "home.age")
	_, err = save(bytes.NewReader(good), path, key)
	require.NoError(t, err)
	for _, bad := range [][]byte{nil, good[:len(good)-1], forOthers} {
		_, err = save(bytes.NewReader(bad), path, key)
		require.Error(t, err)
	}
	require.NoError(t, checkReplaceable(path, key, "c0ffee"))
	require.Error(t, checkReplaceable(path, key, "rebuilt"))
	require.Error(t, checkReplaceable(keyPath, key, "c0ffee"))
	kept, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, good, kept)
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, files, 1)
}
