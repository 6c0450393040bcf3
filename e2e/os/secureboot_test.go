package os_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// The firmware has Microsoft's keys and default settings, like most PCs. With a TPM, GRUB would measure everything it
// reads; that machine also encrypts its disk.
func TestSecureBoot_UpgradesImageAndLoaderAndRollsBack(t *testing.T) {
	t.Parallel()
	for name, tpm := range map[string]bool{"with a TPM": true, "without": false} {
		t.Run(name, func(t *testing.T) { requireSecureBoot(t, tpm) })
	}
}

func requireSecureBoot(t *testing.T, tpm bool) {
	parallel(t)
	config := siteConfig(t, 1, false)
	if tpm {
		config, _ = encryptedConfig(t, 1)
	}
	m := startMachine(t, vm.Options{
		Disk: newOverlay(t, bareSystem.disk(t, testName(t), config)), Firmware: vm.SecureUEFI, TPM: tpm,
	})
	m.waitReady()
	if tpm {
		requireEncrypted(t, m)
	} else {
		require.Contains(t, m.sh("muster status"), "The disk is not encrypted")
	}
	m.waitGood()
	require.Contains(t, m.sh("cat /sys/kernel/security/lockdown"), "[integrity]", "the kernel knows of Secure Boot")
	require.Empty(t, m.sh("grep -l 'another loader' /dev/vda2 || true"))

	v2 := bareSystem.push(t, "v2", "other-loader")
	m.upgrade(v2)
	require.NotEmpty(t, m.sh("grep -l 'another loader' /dev/vda2"))
	m.rebootWith("muster node reboot")
	m.waitReady()
	m.waitGood()
	require.Equal(t, "v2", m.version())

	bad := bareSystem.push(t, "v3-bad-kernel", "bad-kernel")
	m.upgrade(bad)
	m.reboot()
	requireFallback(t, m, "v2", bad, condition.KernelNotBootable)
}
