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
		"K3s not executable": {func(root string) {
			writeFile(t, root, k3sPath, string(elfHeader(amd64)))
			require.NoError(t, os.Chmod(filepath.Join(root, k3sPath), 0o644))
		}, "/usr/bin/k3s: is not executable; install K3s with `COPY --chmod=755 k3s /usr/bin/k3s`"},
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
	for _, name := range []string{"usr/local/bin/k3s", "usr/lib/k3s"} { // without, and then with, a /usr/bin/k3s
		writeFile(t, root, name, string(elfHeader(amd64)))
		requireViolations(t, root,
			"/"+name+": would never run, because the agent runs /usr/bin/k3s; run `mv /"+name+" /usr/bin/k3s` in the build")
		require.NoError(t, os.Rename(filepath.Join(root, name), filepath.Join(root, k3sPath)))
		requireViolations(t, root)
	}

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

func TestContractCheck_AcceptsK3sElsewhereIfItRuns(t *testing.T) {
	systemtest.Needs(t, "root")
	root := completeTree(t, buildInit(t))
	writeFile(t, root, "usr/lib/k3s", string(elfHeader(amd64)))
	requireViolations(t, root) // for k3s.binary

	require.NoError(t, os.Symlink("/usr/lib/k3s", filepath.Join(root, k3sPath)))
	requireViolations(t, root)

	require.NoError(t, os.Remove(filepath.Join(root, k3sPath)))
	writeFile(t, root, k3sPath, "#!/bin/sh\nexec /usr/lib/k3s \"$@\"\n")
	requireViolations(t, root)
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
