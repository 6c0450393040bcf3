package rollout

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestImageDrift_NamesMinorityOnlyWithoutRelease(t *testing.T) {
	site := func(versions ...string) (in Input) {
		for i, version := range versions {
			id := string(rune('a' + i))
			in.Machines = append(in.Machines, &Machine{ID: id, Alive: true, Running: Image{Digest: id, Version: version}})
		}
		return in
	}
	require.Empty(t, site("v2", "v2", "").ImageDrift(), "another platform, and a package installation")
	mixed := site("v1", "v2", "v2", "", "v3")
	require.Equal(t, condition.ImagesDiffer.New("nodes", []string{"a", "e"}, "version", "v2").List(), mixed.ImageDrift())

	released, following := mixed, mixed
	released.Release = "os:v2"
	following.Follow = "os:stable"
	require.Empty(t, released.ImageDrift())
	require.Empty(t, following.ImageDrift())
}
