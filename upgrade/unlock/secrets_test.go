package unlock

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestWrapKey_RequiresLocalSecretAndShare(t *testing.T) {
	secret := rapid.SliceOfN(rapid.Byte(), secretSize, secretSize)
	share := rapid.OneOf(secret, rapid.Just([]byte(nil)))
	rapid.Check(t, func(t *rapid.T) {
		own, other := secrets{local: secret.Draw(t, "chip")}, secrets{local: secret.Draw(t, "other chip")}
		diskKey, right, wrong := secret.Draw(t, "disk key"), share.Draw(t, "share"), share.Draw(t, "other share")
		locked, err := own.wrapKey(diskKey, right)
		require.NoError(t, err)
		opened, err := own.unwrapKey(locked, right)
		require.NoError(t, err)
		require.Equal(t, diskKey, opened)
		if string(right) != string(wrong) {
			_, err = own.unwrapKey(locked, wrong)
			require.Error(t, err)
		}
		if string(own.local) != string(other.local) {
			_, err = other.unwrapKey(locked, right)
			require.Error(t, err)
		}
	})
}
