package generations

import (
	"bytes"
	"crypto/ed25519"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/internal/systemtest"
)

var statement = Statement{Site: Site{ID: "5a17e", Generation: 1<<32 | 0xc0ffee}, Node: "12D3KooWnode"}

func TestStatement_VerifiesSignaturesOfOpenSSH(t *testing.T) {
	systemtest.Needs(t, "ssh-keygen")
	require.Equal(t, "site=5a17e generation=1-00c0ffee node=12D3KooWnode", statement.String())
	for _, kind := range []string{"ed25519", "ecdsa", "rsa"} {
		file := filepath.Join(t.TempDir(), "key")
		require.NoError(t, exec.Command("ssh-keygen", "-q", "-t", kind, "-N", "", "-f", file).Run())
		public, err := os.ReadFile(file + ".pub")
		require.NoError(t, err)
		key, _, _, _, err := ssh.ParseAuthorizedKey(public)
		require.NoError(t, err)
		sign := func(namespace string) []byte {
			command := exec.Command("ssh-keygen", "-Y", "sign", "-n", namespace, "-f", file)
			command.Stdin = strings.NewReader(statement.String() + "\n")
			armored, err := command.Output()
			require.NoError(t, err)
			signature, err := Unarmor(armored)
			require.NoError(t, err)
			return signature
		}
		require.NoError(t, statement.Verify(sign(Namespace), []ssh.PublicKey{key}), kind)
		require.ErrorIs(t, statement.Verify(sign(Namespace), nil), ErrUntrustedKey, kind)
		require.Error(t, statement.Verify(sign("git"), []ssh.PublicKey{key}), kind)
	}
}

func FuzzConfirmation(f *testing.F) {
	key := func(seed byte) ed25519.PrivateKey {
		return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize))
	}
	signature, err := statement.Sign(key(1))
	require.NoError(f, err)
	f.Add(signature)
	trusted, err := ssh.NewPublicKey(key(2).Public())
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, signature []byte) {
		_, _ = Unarmor(signature) // must not panic
		require.Error(t, statement.Verify(signature, []ssh.PublicKey{trusted}))
	})
}
