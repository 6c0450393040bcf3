package rollout

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// upgradeUntilAddonsAreDue rolls out a bundle with a new OS, as the coordinator does.
func upgradeUntilAddonsAreDue(t *testing.T) *simulation {
	s := newSimulation(3, 3, oldOS)
	s.onCommit = func(d Decision) {
		if s.NeedsAddonCheck([]Decision{d}) {
			s.State = Apply(s.State, BeginAddonCheck{})
		}
	}
	s.rollOut(userStart(newOS.withApplication("v8")))
	for range 60 {
		s.tick()
	}
	require.True(t, s.AwaitsAddons())
	require.Equal(t, PhaseMasters, Status(s.Input).Phase)
	require.True(t, Status(s.Input).Conditions.Has(condition.WaitingForAddons))
	old := slices.DeleteFunc(slices.Clone(s.Machines), func(m *Machine) bool { return m.Running.Digest == newOS.Digest })
	require.Len(t, old, 2, "only the canary has preceded the masters")
	require.Equal(t, ModeNone, s.State.Application.Mode)
	return s
}

func TestAddonCheck_GatesWorkersAndTheApplication(t *testing.T) {
	for name, decisions := range map[string][]Decision{
		"passed":  {EndAddonCheck{}},
		"resumed": {EndAddonCheck{Problem: reported("Traefik is gone")}, Resume{}},
	} {
		s := upgradeUntilAddonsAreDue(t)
		s.commit(decisions[0])
		require.Equal(t, len(decisions) > 1, s.State.IsHalted(), name)
		s.commit(decisions[1:]...)
		for range 120 {
			s.tick()
		}
		require.Equal(t, PhaseDone, Status(s.Input).Phase, name)
	}
}

func TestAddonCheck_BlocksNeitherUndoNorAnotherTarget(t *testing.T) {
	s := upgradeUntilAddonsAreDue(t)
	require.Zero(t, Apply(s.State, Undo{}).Addons)
	require.Zero(t, Apply(s.State, userStart(Image{}.withApplication("v9"))).Addons)
}
