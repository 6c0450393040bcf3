package internal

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

func TestChargeAttempt_ExhaustsImageThatCannotUnlockWhileRecoveryCan(t *testing.T) {
	path, active := filepath.Join(t.TempDir(), "grubenv"), strings.Repeat("a", 64)
	require.NoError(t, grub.CreateEnv(path, grub.Env{MaxTries: 3}))
	for boots := range 3 {
		env, err := grub.ReadEnv(path)
		require.NoError(t, err)
		require.Equal(t, boots, env.Active.Tries)
		env.Active = grub.Trial{ID: active, Tries: boots + 1} // as GRUB does
		require.NoError(t, env.Write(path))
		require.NoError(t, selectRecovery(path, boot.CommandLine{Slot: boot.SlotActive, Image: active}))
		require.NoError(t, chargeAttempt(path))
	}
	require.NoError(t, chargeAttempt(path)) // the passive slot has stalled
	env, err := grub.ReadEnv(path)
	require.NoError(t, err)
	require.Equal(t, env.TryLimit(active), env.Active.Tries)
}
