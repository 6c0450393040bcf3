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
	s.Workloads.Working = Members{7: 1, 3: 2}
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
	require.Equal(t, s.Workloads.Working, s.State.Trial.Baseline, "the trial outlasts the canary")
	s.run(60)
	require.Equal(t, PhaseDone, Status(s.Input).Phase)
	require.Zero(t, s.State.Trial)
}

func TestTrial_FailureRollsBackOneNodeAtATime(t *testing.T) {
	s := trialSite(3, 4, v2)
	s.Strategy.MaxUnavailable.Count = 2
	s.tickUntil(t, s.hasLease("w4"))
	s.Gate = reported("a volume is degraded")
	s.Workloads.Failure, s.Workloads.Suspect = broken, Suspect{Key: 7, Node: "w1"}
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
	require.Empty(t, s.State.Quarantine, "the rollback has shown nothing yet")
}

func TestTrial_QuarantinesOnlyIfTheRollbackCures(t *testing.T) {
	for _, conclusion := range []condition.Condition{
		condition.RollbackCuredWorkload.New(), condition.RollbackInconclusive.New("reason", "it still crashes"),
	} {
		s := trialSite(1, 1, v2)
		s.tickUntil(t, s.hasLease("m1"))
		s.Workloads.Failure, s.Workloads.Suspect = broken, Suspect{Key: 7, Pods: 1, Node: "w1"}
		s.tick()
		s.Workloads.Failure = none
		require.Zero(t, s.SuspectToAssess(), "w1 has yet to roll back")
		s.tickUntil(t, func() bool { return !s.SuspectToAssess().IsZero() })
		require.Equal(t, []string{"v1", "v1"}, s.versions())
		require.Equal(t, Members{7: 1}, s.SuspectToAssess().Baseline)

		s.Workloads.Conclusion = conclusion
		s.run(60)
		require.Zero(t, s.SuspectToAssess())
		require.Equal(t, condition.List{broken, conclusion}, Status(s.Input).Conditions)
		isCured := conclusion.Code == condition.RollbackCuredWorkload
		require.Equal(t, isCured, len(s.State.Quarantine) == 1)

		s.commit(Hold{HoldInfo: HoldInfo{Reason: condition.PausedBySiteResource.New().List()}}, Unpause{})
		s.run(60)
		require.Equal(t, []string{"v1", "v1"}, s.versions(), "only a person tries it again")
		s.commit(Resume{})
		s.run(60)
		require.Equal(t, !isCured, Status(s.Input).Phase == PhaseDone)
	}
}

// stall runs the site with a wait that has stalled, and checks that this holds no lease.
func (s *simulation) stall(t *testing.T) {
	t.Helper()
	s.Workloads.Wait, s.Workloads.IsStalled = starting, true
	s.tickUntil(t, func() bool { return s.State.Trial.IsStalled })
	s.Workloads.IsStalled = false // as with a new coordinator
	fence := s.State.Fence
	s.run(24 * 60)
	require.Empty(t, s.State.Leases)
	require.Equal(t, fence, s.State.Fence)
	require.True(t, Status(s.Input).Conditions.Has(condition.WaitingForWorkload))
	require.True(t, s.HasPendingChange(), "an admin can skip the wait")
}

func TestTrial_StalledWaitHoldsUpOnlyTheChange(t *testing.T) {
	for name, reached := range map[string]func(*simulation) bool{
		"the canary has rebooted": func(s *simulation) bool { return s.State.Leases["w1"].Started },
		"the next node drains":    func(s *simulation) bool { return s.State.Leases["m1"].Provisional },
		"the last node reboots":   func(s *simulation) bool { return s.State.Leases["m1"].Started },
	} {
		t.Run(name, func(t *testing.T) {
			s := trialSite(1, 1, v2)
			s.tickUntil(t, func() bool { return reached(s) })
			s.stall(t)
			require.NotEqual(t, PhaseDone, Status(s.Input).Phase)

			for _, subject := range []Subject{K3sRestart(), Reboot("")} {
				s.node("m1").Request = RestartRequest{Subject: subject}
				s.tickUntil(t, s.hasLease("m1"))
				s.Workloads.AwaitsRestart = true
				s.run(60)
				s.Workloads.AwaitsRestart = false
				require.Empty(t, s.State.Leases)
				require.NotEqual(t, PhaseDone, Status(s.Input).Phase)
			}

			s.Workloads.Wait = none
			s.run(60)
			require.Equal(t, PhaseDone, Status(s.Input).Phase)
		})
	}
}

func TestTrial_NewChangeEndsStalledWait(t *testing.T) {
	ofImage := func(s *simulation) { s.commit(Start{Target: Image{Digest: "v3", Version: "v3", K3s: lateK3s(33)}}) }
	ofConfiguration := func(s *simulation) { s.Configuration, s.ConfigurationPending = s.Configuration+"c", true }
	for _, changes := range [][2]func(*simulation){
		{ofImage, ofConfiguration},
		{ofConfiguration, ofImage},
		{ofConfiguration, ofConfiguration},
		{func(s *simulation) { s.commit(Start{Target: v2}) }, ofImage},
	} {
		s := trialSite(1, 2, Image{})
		changes[0](s)
		s.tickUntil(t, func() bool { return s.State.Leases["w1"].Started })
		s.Workloads.Wait, s.Workloads.IsStalled = starting, true
		s.run(60)
		stalled := s.State.Trial
		require.True(t, stalled.IsStalled)

		changes[1](s)
		s.tickUntil(t, func() bool { return s.State.Trial.Subject != stalled.Subject })
	}
}

func TestTrial_NewConfigurationNeedsABaselineUnlessKubernetesIsDown(t *testing.T) {
	for _, isServing := range []bool{true, false} {
		s := trialSite(1, 1, v2)
		s.tickUntil(t, func() bool { return s.State.Leases["w1"].Started })
		s.stall(t)
		s.Workloads.Working = nil // the last observation has failed
		s.Configuration, s.ConfigurationPending = "c2", true
		s.machine("m1").Serving = isServing
		s.machine("w1").Request = RestartRequest{Subject: Configuration("c2")}
		require.Equal(t, isServing, len(Apply(s.State, Next(s.Input)...).Leases) == 0)
	}
}

func TestTrial_DisplacedWorkloadLetsOnlyTheDrainedNodeReboot(t *testing.T) {
	s := trialSite(1, 2, v2)
	s.tickUntil(t, s.hasLease("w1"))
	s.Workloads.Wait, s.Workloads.AwaitsRestart = starting, true
	s.run(60)
	require.Equal(t, []string{"v1", "v2", "v1"}, s.versions())
}

func TestTrial_ApplicationWaitsUntilWorkloadsWorkWithItsOS(t *testing.T) {
	s := trialSite(1, 0, v2.withApplication("a2"))
	s.tickUntil(t, func() bool { return s.State.Leases["m1"].Started })
	s.stall(t)
	require.Equal(t, PhaseVerifying, Status(s.Input).Phase)
	require.Zero(t, s.State.Application.Trial)
	s.Workloads.Wait = none
	s.run(60)
	require.Equal(t, "a2", s.State.Application.Good.Version)
}

func TestTrial_FailureTakesNoMasterBackAcrossAMinorVersion(t *testing.T) {
	s := trialSite(1, 2, Image{Digest: "v2", Version: "v2", K3s: lateK3s(34)})
	s.tickUntil(t, s.hasLease("w2"))
	s.Workloads.Failure, s.Workloads.Suspect = broken, Suspect{Key: 7, Node: "w1"}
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
	s.Workloads.Failure, s.Workloads.Suspect = broken, Suspect{Key: 7, Node: "w2"}
	s.run(120)
	require.Equal(t, []string{"v2", "v2", "v1"}, s.versions())
	s.commit(Withdraw{})
	s.run(120)
	require.NotContains(t, s.versions(), "v2")
}

func TestTrial_LastReadyPodKeepsItsNodeUntilAnotherWorks(t *testing.T) {
	s := trialSite(1, 1, v2)
	s.tickUntil(t, s.hasLease("m1"))
	s.Workloads.LastPods = map[string]condition.Condition{
		"m1": condition.LastReadyPod.New("workload", "Deployment shop/web", "node", "m1", "reason", "ImagePullBackOff"),
	}
	s.tick()
	require.Empty(t, s.State.Leases, "the drain stops")
	s.run(60)
	require.True(t, MachineProgress(s.Input, "m1").Conditions.Has(condition.LastReadyPod))
	require.Equal(t, []string{"v1", "v2"}, s.versions())

	s.Workloads.LastPods = nil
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
	s.Configuration, s.ConfigurationPending, s.Workloads.Working = "c2", true, Members{1: 1}
	s.State = Apply(s.State, Next(s)...)
	require.True(t, s.State.Leases["w1"].Provisional)
	s.State = Apply(s.State, ConfirmLease{"w1"}, BeginRestart{"w1", 1})

	w1 := s.machine("w1")
	w1.Request, w1.Configuration.ID, w1.CompletedFence = RestartRequest{}, "c2", 1
	s.Workloads.Wait = starting
	require.Empty(t, Next(s))
	s.Workloads.Failure, s.Workloads.Suspect = broken, Suspect{Key: 7, Node: "w1"}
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

func TestTrial_SkippedMemberStaysOutOfTheBaseline(t *testing.T) {
	s := trialSite(1, 1, v2)
	s.tickUntil(t, s.hasLease("w1"))
	s.Workloads.Skipped = []uint32{7}
	s.tick()
	s.Workloads.Skipped = nil
	s.tickUntil(t, s.hasLease("m1"))
	require.Equal(t, Members{3: 2}, s.State.Trial.Baseline)
}

func TestTrial_EndsWithoutAWorkerThatCannotDownload(t *testing.T) {
	s := trialSite(1, 2, v2)
	s.node("w2").off = true
	s.tickUntil(t, s.hasLease("w1"))
	s.node("w2").off, s.registry = false, false
	s.run(120)
	require.Equal(t, PhaseDone, Status(s.Input).Phase)
	require.Zero(t, s.State.Trial, "a later fault must not roll the whole site back")
}
