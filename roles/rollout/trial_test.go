package rollout

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

var (
	broken   = condition.WorkloadBroken.New("workload", "Deployment shop/web", "node", "w1", "reason", "it crashes")
	starting = condition.WaitingForWorkload.New("workload", "Deployment shop/web", "reason", "it starts")
)

// trialSite returns a site with workloads that begins to roll out an image.
func trialSite(masters, workers int, target Image) *simulation {
	s := newSimulation(masters, workers, Image{Digest: "v1", Version: "v1", K3s: lateK3s(33)})
	s.Workloads.Working = []uint32{7, 3}
	s.commit(Start{Target: target})
	return s
}

func (s *simulation) tickUntil(t *testing.T, done func() bool) {
	t.Helper()
	for i := 0; !done(); i++ {
		require.Less(t, i, 300, "%+v", Status(s.Input))
		s.tick()
	}
}

func (s *simulation) run(minutes int) {
	for range minutes {
		s.tick()
	}
}

func (s *simulation) versions() (all []string) {
	for _, m := range s.Machines {
		all = append(all, m.Running.Version)
	}
	return all
}

func (s *simulation) hasLease(id string) func() bool {
	return func() bool { return s.State.Leases[id].Fence != 0 }
}

var v2 = Image{Digest: "v2", Version: "v2", K3s: lateK3s(33)}

func TestTrial_WaitHoldsUpGrantConfirmationAndRelease(t *testing.T) {
	s := trialSite(1, 1, v2)
	for _, step := range []Step{Waiting, Draining, Soaking} {
		s.Workloads.Wait = starting
		s.run(60)
		progress := MachineProgress(s.Input, "w1")
		require.Equal(t, step, progress.Step)
		require.True(t, progress.Conditions.Has(condition.WaitingForWorkload), step)
		require.LessOrEqual(t, s.State.Fence, uint64(1), "a lease does not time out while it waits")
		s.Workloads.Wait = none
		s.tick()
	}
	require.Equal(t, []uint32{3, 7}, s.State.Trial.Baseline, "the trial outlasts the canary")
	s.run(60)
	require.Equal(t, PhaseDone, Status(s.Input).Phase)
	require.Zero(t, s.State.Trial)
}

func TestTrial_FailureRollsBackOneNodeAtATime(t *testing.T) {
	s := trialSite(3, 4, v2)
	s.Strategy.MaxUnavailable.Count = 2
	s.tickUntil(t, s.hasLease("w4"))
	s.Gate = reported("a volume is degraded")
	s.Workloads.Failure, s.Workloads.FailedOn = broken, "w1"
	var order []string
	s.onCommit = func(d Decision) {
		if grant, ok := d.(GrantLease); ok {
			require.Empty(t, s.State.Leases)
			order = append(order, grant.ID)
		}
	}
	s.tick()
	require.True(t, Status(s.Input).Conditions.Has(condition.WorkloadBroken), "the message names it during the rollback")
	s.run(120)
	require.Equal(t, "w1", order[0])
	require.NotContains(t, s.versions(), "v2")
	require.Equal(t, PhaseHalted, Status(s.Input).Phase)
	require.Len(t, s.State.Quarantine, 1)
}

func TestTrial_FailureTakesNoMasterBackAcrossAMinorVersion(t *testing.T) {
	s := trialSite(1, 2, Image{Digest: "v2", Version: "v2", K3s: lateK3s(34)})
	s.tickUntil(t, s.hasLease("w2"))
	s.Workloads.Failure, s.Workloads.FailedOn = broken, "w1"
	s.run(120)
	require.Equal(t, []string{"v2", "v1", "v1"}, s.versions())
	require.Equal(t, PhaseHalted, Status(s.Input).Phase)
}

func TestTrial_FailureOfALateNodeRollsBackOnlyThat(t *testing.T) {
	s := trialSite(1, 2, v2)
	s.node("w2").off = true
	s.run(120)
	require.Zero(t, s.State.Trial)
	s.node("w2").off = false
	s.Strategy.Soak = 10 * time.Minute
	s.tickUntil(t, func() bool { return MachineProgress(s.Input, "w2").Step == Soaking })
	s.Workloads.Failure, s.Workloads.FailedOn = broken, "w2"
	s.run(120)
	require.Equal(t, []string{"v2", "v2", "v1"}, s.versions())
	s.commit(Withdraw{})
	s.run(120)
	require.NotContains(t, s.versions(), "v2")
}

func TestTrial_LastReadyPodHaltsWithoutQuarantine(t *testing.T) {
	s := trialSite(1, 1, v2)
	s.tickUntil(t, s.hasLease("m1"))
	s.Workloads.Wait = starting
	s.Workloads.LastPods = map[string]condition.Condition{
		"m1": condition.LastReadyPod.New("workload", "Deployment shop/web", "node", "m1", "reason", "ImagePullBackOff"),
	}
	s.tick()
	require.Empty(t, s.State.Leases, "the drain stops")
	require.False(t, s.State.IsHalted())
	s.Workloads.Wait = none
	s.run(60)
	require.True(t, s.State.HaltReason.Has(condition.LastReadyPod))
	require.Empty(t, s.State.Quarantine)
	require.Equal(t, []string{"v1", "v2"}, s.versions())

	s.Workloads.LastPods = nil
	s.commit(Resume{})
	s.run(60)
	require.Equal(t, PhaseDone, Status(s.Input).Phase)
}

func TestTrial_FailedConfigurationIsRevertedOutsideTheWindow(t *testing.T) {
	wants := func(id string) func(*Machine) {
		return func(m *Machine) {
			m.Request, m.Configuration.RestartScope = RestartRequest{Subject: Configuration(id)}, "machine"
		}
	}
	s := testSite(withMachine("w1", wants("c2")), withMachine("w2", wants("c2")))
	s.Configuration, s.ConfigurationPending, s.Workloads.Working = "c2", true, []uint32{1}
	s.State = Apply(s.State, Next(s)...)
	require.True(t, s.State.Leases["w1"].Provisional)
	s.State = Apply(s.State, ConfirmLease{"w1"}, BeginRestart{"w1", 1})

	w1 := s.machine("w1")
	w1.Request, w1.Configuration.ID, w1.CompletedFence = RestartRequest{}, "c2", 1
	s.Workloads.Wait = starting
	require.Empty(t, Next(s))
	s.Workloads.Failure, s.Workloads.FailedOn = broken, "w1"
	s.State = Apply(s.State, Next(s)...)
	require.Empty(t, s.State.Leases)
	require.True(t, s.State.Regression.Reverts("c2", "w2"))
	require.Equal(t, condition.ConfigFailedOnPeer, RequestWaitReason(s, "w2").Code, "although w1 itself is healthy")

	wants("c1")(w1)
	s.Gate = reported("a volume is degraded")
	s.Now, s.Window = time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC), Window{Length: time.Hour}
	require.Equal(t, "W1 acquired a lease to apply configuration c1", describeNext(s))
}

// The grant follows as soon as the gate opens, and needs the baseline.
func TestTrial_IsAssessedWhileAGateIsClosed(t *testing.T) {
	s := trialSite(1, 0, v2)
	s.Gate = reported("a volume is degraded")
	s.run(10)
	trial, isDue := s.TrialToAssess()
	require.True(t, isDue)
	require.Equal(t, Subject{KindUpgrade, v2.Digest}, trial.Subject)
}

func TestTrial_OfAnImageSurvivesAConfiguration(t *testing.T) {
	s := trialSite(1, 3, v2)
	s.tickUntil(t, func() bool { return s.State.Leases["w2"].Started })
	s.Configuration, s.ConfigurationPending = "c2", true
	s.onCommit = func(d Decision) {
		if set, ok := d.(SetTrial); ok && set.Trial.Kind == KindConfiguration {
			require.Empty(t, s.State.Leases, "w2 has yet to be assessed")
		}
	}
	s.tickUntil(t, func() bool { return s.State.Trial.Kind == KindConfiguration })
	s.tickUntil(t, func() bool { return s.State.Trial.Kind == KindUpgrade })
	require.False(t, s.State.Trial.IsLate, "a failure still rolls back all nodes")
}

func TestTrial_IgnoresTheLastPodOfARemovedNode(t *testing.T) {
	s := testSite()
	s.Workloads.LastPods = map[string]condition.Condition{"gone": condition.LastReadyPod.New()}
	require.Empty(t, Next(s))
}
