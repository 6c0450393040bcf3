package os_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// A running machine installs another image on its second disk, which then boots with both BIOS and UEFI.
func TestInstall_DiskBootsWithBIOSAndUEFI(t *testing.T) {
	t.Parallel()
	release := acquireCapacity(t, 1)
	v2 := bareSystem.push(t, "v2")
	dir, err := os.MkdirTemp(workDir, "install-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	second := filepath.Join(dir, "second.qcow2")
	require.NoError(t, vm.NewDisk(t.Context(), second, 7<<10))

	m := startMachine(t, vm.Options{Name: "installer", Disk: newOverlay(t, formedDisk(t, bareSystem)), ExtraDisks: []string{second}})
	m.waitReady()
	install := "muster os install --insecure --cmdline '" + emulatedCmdline + "' " + v2.ref()
	m.sh("cat >/run/site.yaml <<'E'\n" + siteConfig(t, 1, false) + "E")
	requireRefused := func(command string, code int, pattern string) {
		out, err := m.try(command)
		var exit *vm.ExitError
		require.ErrorAs(t, err, &exit, "%s", out)
		require.Equal(t, code, exit.Code, exit.Output)
		require.Regexp(t, pattern, exit.Output)
	}
	// Disk names depend on the kernel's probe order.
	own, free := "/dev/"+m.sh("lsblk -no PKNAME /dev/disk/by-label/COS_STATE"), "/dev/vdb"
	if own == free {
		free = "/dev/vda"
	}
	requireRefused(install+" --config /run/site.yaml", 2, "without --device")
	requireRefused(install+" --config /run/site.yaml --device "+own+" --yes", 4, own)
	requireRefused(install+" --config /run/site.yaml --device "+free+" </dev/null", 2, "--yes")
	require.Contains(t, m.sh(install+" --config /run/site.yaml --device "+free+" --dry-run"), "COS_PERSISTENT")
	require.Empty(t, m.sh("lsblk -nro LABEL,PARTLABEL "+free+" | tr -d ' \\n'"), "a plan changes nothing")
	ctx, cancel := context.WithTimeout(t.Context(), installTimeout)
	defer cancel()
	start := time.Now()
	out, err := m.Run(ctx, install+" --config /run/site.yaml --device "+free+" --yes 2>/dev/null")
	require.NoError(t, err)
	t.Logf("%s\nafter %s", out, time.Since(start).Round(time.Second))
	installer := m.status().ID
	m.powerOff()
	release()

	for _, firmware := range []vm.Firmware{vm.BIOS, vm.UEFI} {
		t.Run(string(firmware), func(t *testing.T) {
			parallel(t)
			m := startMachine(t, vm.Options{Disk: newOverlay(t, second), Firmware: firmware})
			m.waitReady()
			requireLayoutAndVersion(t, m, "v2")
			require.NotEqual(t, installer, m.status().ID)
			require.Equal(t, v2.digest(), m.state().Slots["active"].Digest)
			// Verify only once: both boot the same bytes, and hashing takes almost a minute under emulation.
			if firmware == vm.BIOS {
				m.verify()
			}
		})
	}
}
