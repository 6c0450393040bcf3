package fleet

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestRolloutStart_UploadsFileOnlyToPinnedMaster(t *testing.T) {
	f := newSimFleet(t, 1)
	pinned := f.startAll(1)[0]
	unpinned := f.join(pinned, 2)
	dir := t.TempDir()
	file := filepath.Join(dir, "os.tar")
	content := strings.Repeat("layer", api.MaxRequestSize)
	require.NoError(t, os.WriteFile(file, []byte(content), 0o600))

	for _, args := range []string{dir, "dir:" + dir, "file:" + file, "missing.tar", file + " --node " + unpinned.id} {
		f.atFirstSite(api.ExitUsage, "rollout start "+args)
	}
	pinned.with(func() { require.Empty(t, pinned.uploads) })
	for _, ref := range []string{file, "ocifile:" + file} {
		result := f.require(api.ExitOK, "", "--site", simName(0), "rollout", "start", ref)
		require.Contains(t, result.Stderr, "upload os.tar  320.0 KiB of 320.0 KiB")
	}
	pinned.with(func() { require.Equal(t, []string{content, content}, pinned.uploads) })
	f.requireOnlyStatusRequests(unpinned)
}
