package machine

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/grub"
)

func TestSelectRecovery_TakesBackOnlyThisBootsAttempt(t *testing.T) {
	path, active, passive := filepath.Join(t.TempDir(), "grubenv"), strings.Repeat("a", 64), strings.Repeat("b", 64)
	booted := boot.CommandLine{Slot: boot.SlotPassive, Image: passive}
	require.Error(t, selectRecovery(path, booted), "a reboot would lead to the same slot")

	require.NoError(t, grub.CreateEnv(path, grub.Env{
		Active: grub.Trial{ID: active, Tries: 2}, Passive: grub.Trial{ID: passive, Tries: 2},
	}))
	require.NoError(t, selectRecovery(path, booted))
	env, err := grub.ReadEnv(path)
	require.NoError(t, err)
	require.Equal(t, grub.SlotRecovery, env.NextEntry)
	require.Equal(t, []int{2, 1}, []int{env.Active.Tries, env.Passive.Tries})
}
