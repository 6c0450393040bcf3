package helm

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/process"
)

func TestEditManifest_RewritesOnlyWhatChanges(t *testing.T) {
	const untouched = "# a comment\n{kind: Job, metadata: {name: same}, spec: {id: 9007199254740993}}\n"
	edited, err := editManifest([]byte(untouched+`---
kind: List
items:
  - {kind: Job, metadata: {name: pre, annotations: {helm.sh/hook: pre-upgrade}}}
  - {kind: Job, metadata: {name: both, annotations: {helm.sh/hook: "post-upgrade, pre-upgrade"}}}
`), "shop", func(o object) (bool, error) { return !o.isHook() || editHook(o, true), nil })
	require.NoError(t, err)
	require.Contains(t, string(edited), untouched)
	objects, err := parseManifest(edited, "shop")
	require.NoError(t, err)
	require.Len(t, objects, 2)
	require.Equal(t, "post-upgrade", objects[1].GetAnnotations()[hookEvents])
}

func TestPostRenderer_RefusesEndlessManifest(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "yes >&3; cat <&4")
	cmd.Dir = t.TempDir()
	wait, err := postRenderer(func(manifest []byte) ([]byte, error) { return manifest, nil }).attach(cmd)
	require.NoError(t, err)
	require.NoError(t, cmd.Run())
	require.ErrorIs(t, wait(), process.ErrOutputTooLarge)
}
