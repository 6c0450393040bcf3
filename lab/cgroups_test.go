package lab

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestEvacuateRootCgroup_FailsOnlyIfMovableProcessRemains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := t.TempDir()
		write := func(name, text string) {
			require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o600))
		}
		write("cgroup.type", "domain\n")
		write("cgroup.procs", "0\n")
		require.NoError(t, evacuateRootCgroup(t.Context(), root))

		require.NoError(t, os.Mkdir(filepath.Join(root, initCgroup), 0o700))
		write(initCgroup+"/cgroup.procs", "")
		write("cgroup.procs", "0\n42\n")
		require.ErrorContains(t, evacuateRootCgroup(t.Context(), root), "[42]")
	})
}
