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

func TestContractCheck_ReportsProgramsThatCannotStart(t *testing.T) {
	systemtest.Needs(t, "root")
	for name, c := range map[string]struct {
		spoil func(root string)
		want  string
	}{
		"no shell": {func(root string) { require.NoError(t, os.Remove(root+"/bin/sh")) }, "/bin/sh: is missing; install its package"},
		"shell not executable": {func(root string) {
			writeFile(t, root, "bin/sh", "#!")
			require.NoError(t, os.Chmod(root+"/bin/sh", 0o644))
		}, "/bin/sh: is not executable; install its package"},
		"wrong architecture":       {func(root string) { writeFile(t, root, "usr/bin/k3s", string(elfHeader(arm64))) }, "/usr/bin/k3s: is built for linux/arm64, expected linux/amd64"},
		"HTML instead of a binary": {func(root string) { writeFile(t, root, "usr/bin/k3s", strings.Repeat("<html>", 20)) }, "/usr/bin/k3s: is not an ELF binary"},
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
