package rollout

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestSkipGates_EndsWithTheChange(t *testing.T) {
	s := testSite(withMachine("w1", requestsReboot))
	s.machine("w1").Postponement = condition.RestartHookFailed.New("error", "exit status 1")
	s.State = Apply(s.State, SkipGates{true})
	require.Empty(t, Next(s), "the node has yet to learn of the skip")

	s.machine("w1").Postponement = none
	s.State = Apply(s.State, Next(s)...)
	s.State = Apply(s.State, BeginRestart{"w1", 1})
	s.machine("w1").Request = RestartRequest{}
	require.Empty(t, Next(s))
	require.False(t, Apply(s.State, Start{Target: Image{Digest: "v2"}}).SkipsGates, "a new release is another change")

	s.machine("w1").CompletedFence = 1
	require.Equal(t, []Decision{ReleaseLease{"w1"}, SkipGates{}}, Next(s))
}

func TestGatedReboots_OmitsRollbacksAndHaltedRollouts(t *testing.T) {
	s := testSite(withMachine("w1", on("v2")), withMachine("m2", requestsK3sRestart))
	s.Gate = condition.WaitingForGateCheck.New()
	s.State.Target, s.State.Staged = Image{Digest: "v2"}, true
	s.machine("w1").Previous.Digest = "v1"
	s.machine("m1").Staged = "v2"
	s.machine("w2").Staged = "v2"
	require.Equal(t, map[string]bool{"m1": true, "w2": false}, s.GatedReboots())

	halted := s
	halted.State.HaltReason = condition.HaltedByFaultyImage.New().List()
	require.Empty(t, halted.GatedReboots())

	s.State.Undo = true
	s.machine("m2").Request = RestartRequest{}
	require.Empty(t, s.GatedReboots())
	require.Contains(t, Apply(s.State, Next(s)...).Leases, "w1")
}

func TestRestart_AwaitsRedundancyUnlessItCannotWait(t *testing.T) {
	now := func(m *Machine) { m.Request.Now = true }
	restartsK3s := func(m *Machine) {
		m.Request.Subject = Subject{KindConfiguration, "c2"}
		m.Configuration.RestartScope = "k3s"
	}
	for name, c := range map[string]struct {
		change func(*Input)
		waits  bool
	}{
		"a master's reboot":           {withMachine("m2", requestsReboot), true},
		"a master's new K3s settings": {withMachine("m2", restartsK3s), true},
		"a master's new role":         {withMachine("m2", func(m *Machine) { m.Request.Subject = Subject{Kind: KindReassignment} }), true},
		"the repair of a master":      {withMachine("m2", restartsK3s, func(m *Machine) { m.HealthyFor = 0 }), false},
		"a master's certificates":     {withMachine("m2", requestsK3sRestart), false},
		"an urgent reboot":            {withMachine("m2", requestsReboot, now), false},
		"a worker's reboot":           {withMachine("w1", requestsReboot), false},
		"skipped gates":               {func(s *Input) { requestsReboot(s.machine("m2")); s.State.SkipsGates = true }, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := testSite(c.change)
			s.Machines = slices.DeleteFunc(s.Machines, func(m *Machine) bool { return m.ID == "m3" })
			require.Len(t, Apply(s.State, Next(s)...).Leases, 1, "two masters without a tiebreaker restart one at a time")
			s.machine("m2").AwaitsRedundancy = true
			require.Equal(t, c.waits, len(Apply(s.State, Next(s)...).Leases) == 0)
			require.Equal(t, c.waits, RequestWaitReason(s, "m2").Code == condition.RestartAwaitsRedundancy)
		})
	}
}
