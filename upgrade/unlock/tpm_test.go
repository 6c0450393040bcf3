package unlock

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"net"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// testTimeout is generous, for a host that is busy with other tests.
const testTimeout = time.Minute

// emulatedTPM starts a TPM emulator for the duration of the test, with its state in dir.
func emulatedTPM(t testing.TB, dir string) *TPM {
	t.Helper()
	systemtest.Needs(t, "swtpm")
	socket := filepath.Join(dir, "tpm")
	cmd := exec.Command("swtpm", "socket", "--tpm2", "--tpmstate", "dir="+dir, "--server", "type=unixio,path="+socket,
		"--ctrl", "type=unixio,path="+filepath.Join(dir, "control"), "--flags", "not-need-init,startup-clear")
	require.NoError(t, cmd.Start(), "hack/prepare installs swtpm")
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // it was killed
	})
	// The socket exists before the emulator listens on it.
	require.Eventually(t, func() bool {
		conn, err := net.Dial("unix", socket)
		return err == nil && conn.Close() == nil
	}, testTimeout, 10*time.Millisecond)
	tpm, err := OpenTPM(socket)
	require.NoError(t, err)
	t.Cleanup(func() { _ = tpm.Close() })
	return tpm
}

func TestTPM_OpensOnlyOwnObjects(t *testing.T) {
	one, other := emulatedTPM(t, t.TempDir()), emulatedTPM(t, t.TempDir())
	secret := []byte(rand.Text())
	sealed, err := one.seal(secret)
	require.NoError(t, err)
	require.NotContains(t, string(sealed.Private), string(secret))
	for range 5 { // more than the TPM's three object slots
		opened, err := one.unseal(sealed)
		require.NoError(t, err)
		require.Equal(t, secret, opened)
	}
	_, err = other.unseal(sealed)
	require.ErrorIs(t, err, ErrOtherMachine)
}

func TestTPM_IgnoresPCRsAndLockout(t *testing.T) {
	tpm := emulatedTPM(t, t.TempDir())
	sealed, err := tpm.seal([]byte("secret"))
	require.NoError(t, err)
	opens := func() {
		opened, err := tpm.unseal(sealed)
		require.NoError(t, err)
		require.Equal(t, "secret", string(opened))
	}

	conn := tpm.conn
	for register := range 16 { // all PCRs that firmware, boot loader and kernel extend
		digest := tpm2.TPMTHA{HashAlg: tpm2.TPMAlgSHA256, Digest: make([]byte, sha256.Size)}
		_, err := tpm2.PCRExtend{
			PCRHandle: tpm2.AuthHandle{Handle: tpm2.TPMHandle(register), Auth: tpm2.PasswordAuth(nil)},
			Digests:   tpm2.TPMLDigestValues{Digests: []tpm2.TPMTHA{digest}},
		}.Execute(conn)
		require.NoError(t, err)
	}
	opens()

	guarded, err := tpm.create(tpm2.TPMTPublic{
		Type: tpm2.TPMAlgKeyedHash, NameAlg: tpm2.TPMAlgSHA256,
		ObjectAttributes: tpm2.TPMAObject{FixedTPM: true, FixedParent: true, UserWithAuth: true},
	}, tpm2.TPM2BSensitiveCreate{Sensitive: &tpm2.TPMSSensitiveCreate{
		UserAuth: tpm2.TPM2BAuth{Buffer: []byte("right")},
		Data:     tpm2.NewTPMUSensitiveCreate(&tpm2.TPM2BSensitiveData{Buffer: []byte("of another program")}),
	}})
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		_, err = tpm.unseal(guarded) // with a wrong password
		return errors.Is(err, tpm2.TPMRCLockout)
	}, testTimeout, time.Millisecond)
	opens()
}

func TestDiskLock_IsRecreatedAfterTPMClear(t *testing.T) {
	tpm := emulatedTPM(t, t.TempDir())
	path, diskKey := newLock(t, tpm)
	lockout := tpm2.AuthHandle{Handle: tpm2.TPMRHLockout, Auth: tpm2.PasswordAuth(nil)}
	_, err := tpm2.Clear{AuthHandle: lockout}.Execute(tpm.conn)
	require.NoError(t, err)
	_, err = tpm.Load(path)
	require.ErrorIs(t, err, ErrOtherMachine)

	require.NoError(t, tpm.Store(path, diskKey)) // obtained with the recovery key
	key, err := tpm.Load(path)
	require.NoError(t, err)
	require.Equal(t, diskKey, key)
}
