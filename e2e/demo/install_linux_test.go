package demo

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	asRoot     = "#!/bin/sh\necho 0\n"
	asUser     = "#!/bin/sh\necho 1000\n"
	loggingApt = "#!/bin/sh\necho \"$*\" >>apt.log\n"
)

// runWithPrograms runs a script in dir, with only the given programs and two real ones in its PATH.
func runWithPrograms(t *testing.T, dir string, programs map[string]string, script string, args ...string) (string, error) {
	t.Helper()
	writeFiles(t, dir+"/bin", programs)
	for _, name := range []string{"dirname", "flock"} {
		program, err := exec.LookPath(name)
		require.NoError(t, err)
		require.NoError(t, os.Symlink(program, dir+"/bin/"+name))
	}
	cmd := exec.CommandContext(t.Context(), dir+"/"+script, args...)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + dir + "/bin"}
	output, err := cmd.CombinedOutput()
	return string(output), err
}

func TestInstall_InstallsOnlyWhatIsMissing(t *testing.T) {
	dir := newCheckout(t)
	output, err := runWithPrograms(t, dir, map[string]string{"id": asRoot, "apt-get": loggingApt},
		"hack/install", "id:coreutils", "/bin/sh:dash", "absent", "tool:tools", "/no/such/file:tools")
	require.NoError(t, err, output)
	log, err := os.ReadFile(dir + "/apt.log")
	require.NoError(t, err)
	require.Contains(t, string(log), "--no-install-recommends absent tools\n")
}

func TestInstall_NamesWhatItCannotInstall(t *testing.T) {
	for name, programs := range map[string]map[string]string{
		"without apt":  {"id": asRoot},
		"without root": {"id": asUser, "apt-get": loggingApt},
		"apt fails":    {"id": asRoot, "apt-get": "#!/bin/sh\nexit 100\n"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := newCheckout(t)
			output, err := runWithPrograms(t, dir, programs, "hack/install", "absent-program:its-package")
			require.Error(t, err)
			require.Contains(t, output, "absent-program")
			require.Contains(t, output, "its-package")
			require.NoFileExists(t, dir+"/apt.log")
		})
	}
}

func TestPrepare_RequestsNoX86PackageOnARM64(t *testing.T) {
	for _, script := range []string{"hack/prepare", "e2e/os/prepare"} {
		text, err := os.ReadFile("../../" + script)
		require.NoError(t, err)
		dir := t.TempDir()
		writeFiles(t, dir, map[string]string{script: string(text), "hack/install": "#!/bin/sh\necho \"$*\"\n"})
		output, err := runWithPrograms(t, dir, map[string]string{"uname": "#!/bin/sh\necho aarch64\n"}, script)
		require.NoError(t, err, output)
		require.Contains(t, output, "grub-efi-arm64-bin")
		require.NotRegexp(t, "x86|amd64|i386|ovmf", output)
	}
}
