package contract

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/boot"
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
		"wrong architecture":       {func(root string) { writeFile(t, root, "usr/bin/k3s", string(elfHeader(arm64))) }, "/usr/bin/k3s: " + isOther + k3sHint},
		"HTML instead of a binary": {func(root string) { writeFile(t, root, "usr/bin/k3s", strings.Repeat("<html>", 20)) }, "/usr/bin/k3s: is not an ELF binary" + k3sHint},
	} {
		t.Run(name, func(t *testing.T) {
			root := completeTree(t, buildInit(t))
			c.spoil(root)
			requireViolations(t, root, c.want)
		})
	}
}

// A published Containerfile has K3s in /usr/local/bin, and enables a unit of its own for it.
func TestContractCheck_LeadsFromOwnK3sToTheAgents(t *testing.T) {
	systemtest.Needs(t, "root")
	root := completeTree(t, buildInit(t))
	writeFile(t, root, "usr/local/bin/k3s", string(elfHeader(amd64)))
	require.Contains(t, Notes(root, boot.NewLayout(nil))[0].Reason, "move programs to /"+filepath.Dir(k3sPath))

	writeFile(t, root, unitDir+"/k3s.service", "[Service]")
	requireViolations(t, root) // the agent's unit overrides it
	for _, name := range []string{
		"etc/systemd/system/multi-user.target.wants/k3s.service", unitDir + "/multi-user.target.wants/k3s-agent.service",
		"etc/systemd/system/k3s.service",
	} {
		writeFile(t, root, name, "[Service]")
		violations := Check(root, "linux/amd64")
		require.Len(t, violations, 1, name)
		require.Contains(t, violations[0].Reason, "k3s.args")
		require.NoError(t, os.Remove(filepath.Join(root, name)))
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
