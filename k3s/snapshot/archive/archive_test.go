package archive

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
)

func newKey(t testing.TB) *age.X25519Identity {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	return key
}

// sample returns an archive in which each file contains its name.
func sample(t testing.TB, key *age.X25519Identity, names ...string) []byte {
	dir := t.TempDir()
	for _, name := range names {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600))
	}
	var out bytes.Buffer
	require.NoError(t, Write(&out, Header{Kind: "etcd"}, dir, names, key.Recipient()))
	return out.Bytes()
}

func TestVerify_AcceptsOnlyCompleteArchive(t *testing.T) {
	key := newKey(t)
	good := sample(t, key, "data", TokenFile)
	header, err := Verify(bytes.NewReader(good), key)
	require.NoError(t, err)
	require.Equal(t, Header{Kind: "etcd", Size: 9}, header)

	_, err = Verify(bytes.NewReader(good), newKey(t))
	require.ErrorIs(t, err, ErrWrongKey)
	_, err = Verify(bytes.NewReader(sample(t, key, "data")), key)
	require.ErrorContains(t, err, "token")
	for i := range good {
		_, err = Verify(bytes.NewReader(good[:i]), key)
		require.Error(t, err, "truncated to %d bytes", i)
		changed := slices.Clone(good)
		changed[i] ^= 1
		_, err = Verify(bytes.NewReader(changed), key)
		require.Error(t, err, "byte %d changed", i)
	}
}

func FuzzReader(f *testing.F) {
	key := newKey(f)
	decrypted, err := Decrypt(bytes.NewReader(sample(f, key, "data")), key)
	require.NoError(f, err)
	seed, err := io.ReadAll(decrypted)
	require.NoError(f, err)
	f.Add(seed)
	f.Fuzz(func(_ *testing.T, data []byte) {
		if r, err := NewReader(bytes.NewReader(data)); err == nil {
			defer r.Close()
			_ = r.Each(func(string, io.Reader) error { return nil }) // it must only not panic
		}
	})
}
