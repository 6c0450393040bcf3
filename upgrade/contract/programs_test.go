package contract

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// requireViolations requires exactly these violations, and no note about a kernel module.
func requireViolations(t *testing.T, root string, want ...string) {
	t.Helper()
	var found []string
	for _, v := range Check(root, "linux/amd64") {
		found = append(found, v.String())
	}
	require.Equal(t, want, found)
	r, err := openRootDir(root)
	require.NoError(t, err)
	defer r.Close()
	require.Empty(t, policyModuleNotes(r))
}

func TestContractCheck_ReportsProgramsAndUnitsThatCannotStart(t *testing.T) {
	systemtest.Needs(t, "a /bin/true for amd64 and glibc")
	dynamic, err := os.ReadFile("/bin/true")
	require.NoError(t, err)
	const linker = "/lib64/ld-linux-x86-64.so.2"
	for name, c := range map[string]struct {
		spoil func(root string)
		want  string
	}{
		"no shell": {func(root string) { require.NoError(t, os.Remove(root+"/bin/sh")) }, "/bin/sh: is missing (required to run unit, stage and K3s scripts)"},
		"shell not executable": {func(root string) {
			writeFile(t, root, "bin/sh", "#!")
			require.NoError(t, os.Chmod(root+"/bin/sh", 0o644))
		}, "/bin/sh: is not executable (required to run unit, stage and K3s scripts)"},
		"no linker": {func(root string) {
			writeFile(t, root, "usr/bin/k3s", string(dynamic))
			writeFile(t, root, "usr/sbin/iptables", string(dynamic))
		}, "/usr/bin/k3s: needs " + linker + ", which is missing"},
		"no interpreter":           {func(root string) { writeFile(t, root, "usr/bin/k3s", "#!/usr/bin/python3 -u\n") }, "/usr/bin/k3s: needs /usr/bin/python3, which is missing"},
		"wrong architecture":       {func(root string) { writeFile(t, root, "usr/bin/k3s", string(elfHeader(arm64))) }, "/usr/bin/k3s: is built for linux/arm64, expected linux/amd64"},
		"HTML instead of a binary": {func(root string) { writeFile(t, root, "usr/bin/k3s", strings.Repeat("<html>", 20)) }, "/usr/bin/k3s: is not an ELF binary"},
		"interactive unit": {
			func(root string) {
				writeFile(t, root, "usr/lib/systemd/system/setup.service", "[Service]\nType=oneshot\nStandardInput=tty\n")
				writeFile(t, root, "usr/lib/systemd/system/sysinit.target.wants/setup.service", "")
			},
			"/usr/lib/systemd/system/setup.service: blocks the boot while it waits for keyboard input; disable it",
		},
		"no user for a critical unit": {
			func(root string) {
				writeFile(t, root, "usr/lib/systemd/system/dbus.service", "[Service]\nUser=messagebus\n")
				writeFile(t, root, "usr/lib/systemd/system/multi-user.target.wants/dbus.service", "")
			},
			"/etc/passwd: lacks the user messagebus, required by dbus.service",
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := completeTree(t, buildInit(t))
			c.spoil(root)
			requireViolations(t, root, c.want)
		})
	}
}

func TestContractCheck_RunsNoProgram(t *testing.T) {
	systemtest.Needs(t, "root")
	root, marker := completeTree(t, buildInit(t)), filepath.Join(t.TempDir(), "ran")
	for _, name := range []string{k3sPath, systemdPath, "usr/sbin/modprobe"} {
		writeFile(t, root, name, "#!/bin/sh\n: >"+marker+"\n")
	}
	requireViolations(t, root)
	require.NoFileExists(t, marker)
}

// A false positive would quarantine the image on all machines of a model.
func TestContractCheck_IgnoresMaskedUnits(t *testing.T) {
	systemtest.Needs(t, "root")
	root := completeTree(t, buildInit(t))
	// Debian masks the units of a removed package.
	writeFile(t, root, "usr/lib/systemd/system/setup.service", "[Service]\nType=oneshot\nStandardInput=tty\n")
	for _, unit := range []string{"NetworkManager.service", "setup.service"} {
		wants := filepath.Join(root, "etc/systemd/system/sysinit.target.wants")
		require.NoError(t, os.MkdirAll(wants, 0o755))
		symlink(t, wants, unit, "/usr/lib/systemd/system/"+unit)
		symlink(t, root, "etc/systemd/system/"+unit, "/dev/null")
	}
	writeFile(t, root, "usr/lib/systemd/system/getty@.service", "[Service]\nExecStart=/usr/bin/muster\n")
	symlink(t, root, "etc/systemd/system/sysinit.target.wants/getty@tty1.service", "/usr/lib/systemd/system/getty@.service")
	requireViolations(t, root)

	r, err := openRootDir(root)
	require.NoError(t, err)
	defer r.Close()
	require.NotContains(t, (&checker{root: r}).enabledUnits(), "NetworkManager.service")
	require.Contains(t, (&checker{root: r}).enabledUnits(), "getty@tty1.service")
}
