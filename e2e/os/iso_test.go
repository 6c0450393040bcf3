package os_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// The same ISO is a CD for the BIOS machine and a USB drive for the others, which have 4096-byte sectors and Secure
// Boot. All disks start empty, and the media stay attached across the reboot.
func TestISO_InstallsWithBIOSAndUEFI(t *testing.T) {
	t.Parallel()
	iso := bareSystem.installerISO(t, siteConfig(t, 1, false))
	for name, opts := range map[string]vm.Options{
		"BIOS":                   {Firmware: vm.BIOS, CD: iso},
		"Secure Boot":            {Firmware: vm.SecureUEFI, SectorSize: 4096},
		"Secure Boot with a TPM": {Firmware: vm.SecureUEFI, SectorSize: 4096, TPM: true},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			if opts.Disk = emptyDisk(t); opts.CD == "" {
				opts.ExtraDisks = []string{newOverlay(t, iso)}
			}
			m := startMachine(t, opts)
			ctx, cancel := context.WithTimeout(t.Context(), bootTimeout)
			defer cancel()
			for _, line := range []string{
				`Installing Muster in 5 seconds`, `slot live, image [0-9a-f]{64}, /cOS/live\.img on MUSTER_LIVE`,
				`switching root, 0 problems`,
			} {
				_, err := m.WaitFor(ctx, regexp.MustCompile(line))
				require.NoError(t, err)
			}
			m.waitConsole(installTimeout, "Muster is installed on")
			m.waitReady()
			requireLayoutAndVersion(t, m, "v1")
		})
	}
}

// installerISO builds a v1 installer. An empty config embeds no configuration. cmdline has further kernel arguments.
func (s system) installerISO(t *testing.T, config string, cmdline ...string) string {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	dir, err := os.MkdirTemp(workDir, "medium-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	iso := filepath.Join(dir, "medium.iso")
	args := []string{
		"deploy", "iso", "ocifile:" + s.image(t).layout, "--platform", "linux/" + string(s.arch),
		"--cmdline", strings.Join(append(cmdline, emulatedCmdline), " "), "--out", iso,
	}
	if config != "" {
		args = append(args, "--config", "-")
	}
	cmd := exec.CommandContext(t.Context(), muster, args...)
	cmd.Stdin = strings.NewReader(config)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return iso
}
