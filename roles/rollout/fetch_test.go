package rollout

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestFetchers_FollowUpgradeOrder(t *testing.T) {
	v2 := Image{Digest: "v2", Version: "v2"}
	s := newSimulation(2, 3, Image{Digest: "v1", Version: "v1"})
	require.Empty(t, Fetchers(s.Input))
	require.Empty(t, PendingDigests(s.Input))

	s.commit(Start{Target: v2})
	require.Equal(t, []string{"w1", "w2", "w3", "m2", "m1"}, Fetchers(s.Input), "the canary is a worker")
	s.node("w1").Problem = reported("the registry is unreachable")
	s.node("w2").Staged = "v2"
	s.node("w3").Alive = false
	require.Equal(t, []string{"m2", "m1", "w1"}, Fetchers(s.Input))

	for _, m := range s.Machines {
		if m.ID != "w3" {
			m.Running = v2
		}
	}
	require.Empty(t, Fetchers(s.Input))
	require.Equal(t, []string{"v2"}, PendingDigests(s.Input), "one is off, and will want it")
	s.node("w3").Running = v2
	require.Empty(t, PendingDigests(s.Input))
}

// The new image may fix the outage.
func TestStaging_ProceedsWhileKubernetesIsDown(t *testing.T) {
	s := newSimulation(3, 2, Image{Digest: "v1", Version: "v1"})
	for _, m := range s.Machines {
		m.HealthyFor, m.Serving, m.UnhealthyReason = 0, false, reported("K3s crashed 9 times")
	}
	s.commit(Start{Target: Image{Digest: "v2", Version: "v2"}})
	require.ElementsMatch(t, []string{"m1", "m2", "m3", "w1", "w2"}, Fetchers(s.Input))
	require.Empty(t, Next(s.Input))

	for _, m := range s.Machines {
		m.Staged = "v2"
	}
	require.Contains(t, Next(s.Input), MarkStaged{})
}

func TestFetchers_IncludeMachinesThatLackAnApplication(t *testing.T) {
	s := newSimulation(1, 3, Image{Digest: "v1", Version: "v1"})
	s.commit(Start{Target: Image{}.withApplication("a1")})
	s.node("m1").Applications = []string{s.State.Target.Application.Digest}
	s.node("w1").ApplicationProblem = reported("the disk is full")
	require.Equal(t, []string{"w2", "w3", "w1"}, Fetchers(s.Input))
}

func TestStaging_HaltsOnCorruptTarget(t *testing.T) {
	corrupt := condition.ReleaseCorrupt.New("image", "v2", "error", "wrong digest")
	for name, c := range map[string]struct {
		then  Decision
		halts bool
	}{
		"it is being staged":           {SetUrgent{}, true},
		"the report predates a resume": {Resume{}, false},
		"the report predates a start":  {Start{Target: Image{Digest: "v2"}}, false},
		"the others have staged it":    {MarkStaged{}, false},
	} {
		for _, report := range []func(*Machine){
			func(m *Machine) { m.Problem = corrupt }, func(m *Machine) { m.ApplicationProblem = corrupt },
		} {
			s := newSimulation(1, 2, Image{Digest: "v1", Version: "v1"})
			s.commit(Start{Target: Image{Digest: "v2", Version: "v2"}})
			report(s.machine("w1"))
			s.machine("w1").FailedAttempt = s.State.Attempt
			s.commit(c.then)
			s.commit(Next(s.Input)...)
			require.Equal(t, c.halts, s.State.HaltReason.Has(condition.ReleaseCorrupt), name)
			require.True(t, s.IsStopped(), "a resume asks the node for another download")
			require.Empty(t, s.State.Quarantine)
			require.False(t, Apply(s.State, ForgetNode{"w1"}).IsHalted(), "the halt goes with a worker that lies")
		}
	}
}

func TestIsCatchUp_ExemptsAllButANewRelease(t *testing.T) {
	v0, v2 := Image{Digest: "v0", Version: "v0"}, Image{Digest: "v2", Version: "v2"}
	for name, c := range map[string]struct {
		change  func(s *simulation)
		node    string
		catchUp bool
	}{
		"a new release on a worker": {func(*simulation) {}, "w1", false},
		"a new release on a master": {func(*simulation) {}, "m1", false},
		"another platform":          {func(s *simulation) { s.machine("w1").Running.Digest = "v1-arm64" }, "w1", false},
		"another worker runs it":    {func(s *simulation) { s.machine("w2").Running = v2 }, "w1", false},
		"the others have staged it": {func(s *simulation) { s.commit(MarkStaged{}) }, "w1", true},
		"a master runs it":          {func(s *simulation) { s.machine("m2").Running = v2 }, "w1", true},
		"a master has run it":       {func(s *simulation) { s.machine("m2").Previous = v2 }, "w1", true},
		"a joining worker":          {func(s *simulation) { s.machine("w1").Running = v0 }, "w1", true},
		"a joining master":          {func(s *simulation) { s.machine("m1").Running = v0 }, "m1", true},
	} {
		s := newSimulation(3, 2, Image{Digest: "v1", Version: "v1"})
		s.commit(Start{Target: v2})
		c.change(s)
		require.Equal(t, c.catchUp, s.IsCatchUp(c.node, "v2"), name)
	}
}
