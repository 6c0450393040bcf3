package api

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles/rollout"
)

func TestInterruption_NamesDowngradeIfItCanTell(t *testing.T) {
	for versions, want := range map[[2]string]bool{
		{"v0.3.0", "v0.2.0"}:              true,
		{"v10", "v9"}:                     true,
		{"1.10", "v1.9.2-rc.1"}:           true,
		{"v0.2.0", "v0.3.0"}:              false,
		{"v2", "v2.0.0"}:                  false,
		{"v1.0.0-9-gabc", "v1.0.0-10-gd"}: false,
		{"v2", "stable"}:                  false,
		{"stable", "v1"}:                  false,
		{"", "v1"}:                        false,
	} {
		i := Interruption{Kind: rollout.InterruptionUpgrade, Running: versions[0], Version: versions[1]}
		require.Equal(t, want, strings.Contains(i.String(), "downgrade"), i.String())
	}
}

func TestPreviewInterruptions_NamesVersionsOfUnresolvedRelease(t *testing.T) {
	in := rollout.Input{Release: "registry.example:5000/os:v2", Machines: []*rollout.Machine{
		{ID: "a", Running: rollout.Image{Digest: "3", Version: "v3"}}, {ID: "b", Running: rollout.Image{Digest: "3", Version: "v3"}},
	}}
	all := PreviewInterruptions(in, rollout.Image{})
	require.Len(t, all, 1)
	require.Contains(t, all[0].String(), "from v3 to registry.example:5000/os:v2")
	require.NotContains(t, all[0].String(), "downgrade", "the tag may be that of a bundle")
}
