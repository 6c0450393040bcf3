package rollout

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/k3s/skew"
)

// testSite returns a healthy site with three masters and two workers. m1 is the coordinator.
func testSite(change ...func(*Input)) Input {
	s := Input{Coordinator: "m1", Timers: StepTimers{}}
	for _, id := range []string{"m1", "m2", "m3", "w1", "w2"} {
		s.Machines = append(s.Machines, &Machine{
			ID: id, Name: strings.ToUpper(id), Master: id[0] == 'm', Alive: true, HealthyFor: time.Hour, Running: Image{Digest: "v1"},
		})
	}
	for _, c := range change {
		c(&s)
	}
	return s
}

func withLease(id string, l Lease) func(*Input) {
	return func(s *Input) { setKey(&s.State.Leases, id, l); s.State.Fence = l.Fence }
}

func withMachine(id string, changes ...func(*Machine)) func(*Input) {
	return func(s *Input) {
		for _, change := range changes {
			change(s.machine(id))
		}
	}
}

// inStepFor sets how long a machine has been in its current step.
func inStepFor(id string, lasts time.Duration) func(*Input) {
	return func(s *Input) { s.Timers[id] = stepTimer{activity: s.activity(s.machine(id)), elapsed: lasts} }
}

func requestsReboot(m *Machine)         { m.Request = RestartRequest{Subject: Reboot("")} }
func upgraded(m *Machine)               { m.Request = RestartRequest{Subject: Reboot("v2")} }
func forced(m *Machine)                 { upgraded(m); m.Request.Force = true }
func requestsK3sRestart(m *Machine)     { m.Request = RestartRequest{Subject: K3sRestart()} }
func dead(m *Machine)                   { m.Alive = false }
func unhealthy(m *Machine)              { m.HealthyFor = 0 }
func serving(m *Machine)                { m.HealthyFor, m.Serving = 0, true }
func leaving(m *Machine)                { m.Leaving = true }
func completed(f uint64) func(*Machine) { return func(m *Machine) { m.CompletedFence = f } }
func on(v string) func(*Machine)        { return func(m *Machine) { m.Running.Digest = v } }
func replaced(s *Input)                 { s.BlockedReason = replacing }
func failed(s *Input)                   { s.State.Failures = []Failure{{Reboot("v2"), "w1"}} }

var (
	none      condition.Condition
	replacing = condition.TypeRestartPending.Pending("is replaced", "node", "m2", "reason", "lost")
)

func waitingFor(code condition.Code, node string) condition.Condition { return code.New("node", node) }

// describeNext returns the descriptions of Next's decisions.
func describeNext(s Input) string {
	var all []string
	for _, d := range Next(s) {
		all = append(all, d.Describe(s.Name))
	}
	return strings.Join(all, "; ")
}

func TestRestartRequest_IsGrantedIfNodeCanBeSpared(t *testing.T) {
	granted := withLease("w1", Lease{Fence: 3, Subject: Reboot("")})
	leased := withLease("w1", Lease{Fence: 3, Subject: Reboot(""), Started: true})
	intoV2 := withLease("w1", Lease{Fence: 3, Subject: Reboot("v2"), Started: true})
	first, notHealthy := waitingFor(condition.WaitingForReboot, "w1"), waitingFor(condition.WaitingForUnhealthyNode, "w1")
	notBack, notStayed := waitingFor(condition.WaitingForOfflineNode, "w1"), waitingFor(condition.ImageFailedOnPeer, "w1")

	for _, c := range []struct {
		name string
		site Input
		want string
		why  condition.Condition // of w2
	}{
		{"nobody asks", testSite(), "", none},
		{"one asks", testSite(withMachine("w2", requestsReboot)), "W2 acquired a lease to reboot", none},
		{
			"masters first, the coordinator behind the others",
			testSite(withMachine("w1", upgraded), withMachine("m1", upgraded), withMachine("m3", upgraded)), "M3 acquired a lease to reboot", none,
		},
		{
			"the coordinator before workers", testSite(withMachine("w1", upgraded), withMachine("m1", upgraded)),
			"M1 acquired a lease to reboot", none,
		},
		{"nobody during a replacement", testSite(withMachine("w2", requestsReboot), replaced), "", replacing},
		{
			"no lease while a master holds one for the rollout",
			testSite(withMachine("w2", requestsReboot), withLease("m2", Lease{Fence: 1, Subject: Subject{KindUpgrade, "v1"}, Started: true})), "",
			waitingFor(condition.WaitingForMasterUpgrade, "m2"),
		},
		{"who is off gets nothing", testSite(withMachine("w1", requestsReboot, dead)), "", none},

		{"it may go on", testSite(granted, withMachine("w1", requestsReboot), withMachine("w2", requestsReboot)), "", first},
		{
			"it is gone before it began", testSite(granted, withMachine("w1", requestsReboot, dead), withMachine("w2", requestsReboot)),
			"W1 released its lease; W2 acquired a lease to reboot", first,
		},
		{
			"it does not begin", testSite(granted, withMachine("w1", requestsReboot), inStepFor("w1", new(Input).beginTimeout())),
			"W1 released its lease; W1 acquired a lease to reboot", first,
		},
		{"it has changed its mind", testSite(granted), "W1 released its lease", first},
		{
			"its K3s comes first", testSite(granted, withMachine("w1", requestsK3sRestart)),
			"W1 released its lease; W1 acquired a lease to restart K3s", first,
		},
		{"something came up", testSite(granted, withMachine("w1", requestsReboot), replaced), "W1 released its lease", first},

		{"it restarts", testSite(leased, withMachine("w1", dead), withMachine("w2", requestsReboot)), "", notBack},
		{"it is about to", testSite(leased, withMachine("w1", requestsReboot)), "", first},
		{"back online but unhealthy", testSite(leased, withMachine("w1", unhealthy), withMachine("w2", requestsReboot)), "", notHealthy},
		{"it is back from the one before", testSite(leased, withMachine("w1", completed(2))), "", notHealthy},
		{"it is back", testSite(leased, withMachine("w1", completed(3))), "W1 released its lease", notHealthy},
		{"it is being removed", testSite(leased, withMachine("w1", leaving)), "W1 released its lease", notHealthy},
		{
			"it was removed", testSite(leased, func(s *Input) { s.Machines = append(s.Machines[:3:3], s.Machines[4:]...) }),
			"w1 released its lease", notBack,
		},

		{"it fell back", testSite(intoV2, withMachine("w1", completed(3))), "W1 rolled back from image v2; W1 released its lease", notHealthy},
		{"then nobody else tries that image", testSite(failed, withMachine("w2", upgraded)), "", notStayed},
		{"but others restart", testSite(failed, withMachine("w2", requestsReboot)), "W2 acquired a lease to reboot", none},
		{"or who is told to", testSite(failed, withMachine("w2", forced)), "W2 acquired a lease to reboot", none},
		{
			"or when it was only late", testSite(failed, withMachine("w1", on("v2")), withMachine("w2", upgraded)),
			"image v2 may be retried; W2 acquired a lease to reboot", notStayed,
		},
		{
			"and when it stays with it, everybody does", testSite(intoV2, failed, withMachine("w1", on("v2"), completed(3))),
			"image v2 may be retried; W1 released its lease", notHealthy,
		},
		{
			"but not while that worker is unhealthy", testSite(intoV2, failed, withMachine("w1", on("v2"), completed(3), unhealthy)),
			"W1 released its lease", notHealthy,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			require.Equal(t, c.want, describeNext(c.site))
			conditiontest.Match(t, c.why, RequestWaitReason(c.site, "w2"))
		})
	}
}

func TestRestartRequest_UnhealthyMasterGetsConfiguration(t *testing.T) {
	wants := func(m *Machine) { m.Request = RestartRequest{Subject: Configuration("c2")} }
	s := testSite(withMachine("m1", serving, wants), withMachine("m2", serving, wants), withMachine("m3", wants))
	require.Equal(t, "M2 acquired a lease to apply configuration c2", describeNext(s))
	s = testSite(withMachine("m1", serving, wants), withMachine("m2", unhealthy), withMachine("m3", wants))
	require.Empty(t, describeNext(s), "etcd would lose its majority")
	s = testSite(withMachine("m1", serving, wants), withMachine("m2", serving, wants), withMachine("m3", wants))
	s.machine("m3").Alive = false
	require.Empty(t, describeNext(s), "it would cost the majority")
	s = testSite(withMachine("m2", unhealthy), withMachine("m3", wants))
	conditiontest.Match(t, condition.TypeRolloutProgressing.Pending("become healthy", "node", "m2"),
		RequestWaitReason(s, "m3"), "m3 itself is healthy")
}

func TestRestartRequest_RanksLastAfterUnusedLease(t *testing.T) {
	s := testSite(withMachine("m2", requestsReboot), withMachine("w2", requestsReboot))
	s.State = Apply(s.State, Next(s)...)
	s.Timers.Advance(s, new(Input).beginTimeout())
	s.Timers.Advance(s, new(Input).beginTimeout())
	require.Equal(t, "M2 released its lease; W2 acquired a lease to reboot", describeNext(s))
	s.machine("m2").Request = RestartRequest{}
	s.Timers.Advance(s, time.Second)
	requestsReboot(s.machine("m2"))
	s.State.Leases = nil
	require.Equal(t, "M2 acquired a lease to reboot", describeNext(s), "the node makes a new request")
}

// Masters are the voters of the ledger and the members of etcd.
func TestRestartRequest_NeverLosesQuorum(t *testing.T) {
	for _, c := range []struct {
		fault func(*Machine)
		why   condition.Condition
	}{
		{dead, waitingFor(condition.WaitingForOfflineMaster, "m2")},
		{unhealthy, condition.TypeRolloutProgressing.Pending("become healthy", "node", "m2")},
	} {
		s := testSite(withMachine("m1", requestsReboot), withMachine("m2", c.fault), withMachine("m3", requestsReboot))
		require.Empty(t, describeNext(s))
		conditiontest.Match(t, c.why, RequestWaitReason(s, "m1"))
		requestsReboot(s.machine("w2"))
		require.Equal(t, "W2 acquired a lease to reboot", describeNext(s), "it votes on nothing")
	}
	s := testSite(withMachine("m1", requestsReboot), withMachine("m3", unhealthy), withLease("m1", Lease{Fence: 1, Subject: Reboot("")}))
	require.Equal(t, "M1 released its lease", describeNext(s), "it has not begun, so it need not")
}

func TestK3sRestart_RunsOnOneMasterAtATime(t *testing.T) {
	begun := withLease("m2", Lease{Fence: 4, Subject: K3sRestart(), Started: true})
	notHealthy := waitingFor(condition.WaitingForK3sRecovery, "m2")
	for _, c := range []struct {
		name string
		site Input
		want string
		why  condition.Condition // of m3
	}{
		{
			"all ask at once", testSite(withMachine("m1", requestsK3sRestart), withMachine("m2", requestsK3sRestart), withMachine("m3", requestsK3sRestart)),
			"M2 acquired a lease to restart K3s", none,
		},
		{
			"one master is unhealthy", testSite(withMachine("m1", unhealthy), withMachine("m2", requestsK3sRestart), withMachine("m3", requestsK3sRestart)), "",
			condition.TypeRolloutProgressing.Pending("become healthy", "node", "m1"),
		},
		{"during a replacement", testSite(withMachine("m3", requestsK3sRestart), replaced), "", replacing},
		{"the next one waits", testSite(begun, withMachine("m2", unhealthy), withMachine("m3", requestsK3sRestart)), "", notHealthy},
		{"as machines do", testSite(begun, withMachine("m2", unhealthy), withMachine("w1", requestsReboot)), "", notHealthy},
		{
			"it serves again", testSite(begun, withMachine("m2", completed(4)), withMachine("m3", requestsK3sRestart)),
			"M2 released its lease; M3 acquired a lease to restart K3s", notHealthy,
		},
		{
			"it does not come up: workers go on, and no master follows",
			testSite(begun, withMachine("m2", unhealthy), withMachine("m3", requestsK3sRestart), withMachine("w1", requestsReboot), inStepFor("m2", requestedRestartTimeout)),
			"M2 released its lease; W1 acquired a lease to reboot", notHealthy,
		},
		{
			"nor when its machine is lost", testSite(begun, withMachine("m2", dead), withMachine("m3", requestsK3sRestart), inStepFor("m2", requestedRestartTimeout)),
			"M2 released its lease", notHealthy,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			require.Equal(t, c.want, describeNext(c.site))
			conditiontest.Match(t, c.why, RequestWaitReason(c.site, "m3"))
		})
	}
}

func TestK3sRestart_ProceedsOnUnhealthyServingMasters(t *testing.T) {
	s := testSite(withMachine("m1", serving, requestsK3sRestart), withMachine("m2", serving, requestsK3sRestart), withMachine("m3", serving, requestsK3sRestart))
	require.Equal(t, "M1 acquired a lease to restart K3s", describeNext(s))
	s = testSite(withMachine("m1", serving, requestsK3sRestart), withMachine("m2", serving), withMachine("m3", serving, requestsK3sRestart))
	require.Empty(t, describeNext(s), "what m2 has may be the new setting")
	s = testSite(withMachine("m1", serving, requestsK3sRestart), withMachine("m2", serving, requestsK3sRestart), withMachine("m3", unhealthy, requestsK3sRestart))
	require.Equal(t, "M3 acquired a lease to restart K3s", describeNext(s), "with it down the others have to stay")
	s = testSite(withMachine("m2", requestsK3sRestart), withMachine("m3", serving, requestsK3sRestart))
	require.Equal(t, "M3 acquired a lease to restart K3s", describeNext(s), "the unhealthy master goes first: the others may not have the fix yet")
}

func TestK3sRestart_ProceedsOnJoiningSuccessor(t *testing.T) {
	joins := func(m *Machine) { serving(m); m.Joining = true }
	s := testSite(replaced, withMachine("m2", joins, requestsK3sRestart), withMachine("m3", requestsK3sRestart))
	require.Equal(t, "M2 acquired a lease to restart K3s", describeNext(s))
	s.State = Apply(s.State, Next(s)...)
	require.Empty(t, describeNext(s), "the node keeps its lease")
	require.Empty(t, describeNext(testSite(replaced, withMachine("m2", joins, requestsReboot))), "its machine waits as others do")
	require.Empty(t, describeNext(testSite(replaced, withMachine("m2", joins, requestsK3sRestart), withMachine("m3", dead))),
		"it would cost the majority")
}

func TestK3sRestart_IsNotBlockedByOfflineWorker(t *testing.T) {
	unavailable := withLease("w1", Lease{Fence: 3, Subject: Reboot("v2"), Started: true})
	late := inStepFor("w1", requestedRestartTimeout)
	s := testSite(unavailable, late, withMachine("w1", dead), withMachine("w2", upgraded))
	require.Empty(t, describeNext(s), "for machines somebody has to look at it")
	requestsK3sRestart(s.machine("m2"))
	require.Equal(t, "W1 rolled back from image v2; W1 released its lease; M2 acquired a lease to restart K3s", describeNext(s))

	s = testSite(withLease("m1", Lease{Fence: 3, Subject: Reboot(""), Started: true}), inStepFor("m1", requestedRestartTimeout), withMachine("m1", dead),
		withMachine("m2", requestsK3sRestart))
	require.Empty(t, describeNext(s), "with a master away the next restart costs the majority")
}

func TestUpgradeLease_WaitsForRequestedRestart(t *testing.T) {
	target := func(s *Input) {
		s.State = Apply(s.State, Start{Target: Image{Digest: "v2", Version: "v2"}}, MarkStaged{})
		for _, m := range s.Machines {
			m.Staged = "v2"
		}
	}
	s := testSite(target, withMachine("m2", requestsK3sRestart))
	require.Equal(t, "M2 acquired a lease to restart K3s", describeNext(s))
	s.State = Apply(s.State, Next(s)...)
	conditiontest.MatchAll(t, condition.TypeRestartPending.Pending("K3s on", "node", "m2").List(), MachineProgress(s, "w1").Conditions)
	require.True(t, s.State.IsAboutRequest(ReleaseLease{"m2"}))
	s.State = Apply(s.State, ReleaseLease{"m2"})
	s.machine("m2").Request = RestartRequest{}
	require.Equal(t, "W1 acquired a lease to reboot into v2", describeNext(s))
	require.False(t, s.State.IsAboutRequest(Next(s)[0]))
	s = testSite(target, withLease("w1", Lease{Fence: 1, Subject: Reboot(""), Started: true}), withMachine("w1", dead))
	require.Equal(t, waitingFor(condition.WaitingForOfflineNode, "w1").List(), MachineProgress(s, "w2").Conditions)
}

func TestGate_HoldsUpOnlyTheGrantOfAPlannedReboot(t *testing.T) {
	gate := reported("the volume is degraded")
	closed := func(s *Input) { s.Gate = gate }
	s := testSite(closed, withMachine("w1", requestsReboot))
	require.Empty(t, describeNext(s))
	require.Equal(t, gate, RequestWaitReason(s, "w1"))
	require.True(t, s.GatedReboots()["w1"])

	s = testSite(closed, withMachine("w1", requestsReboot), withLease("w1", Lease{Fence: 1, Subject: Reboot("")}))
	require.Empty(t, describeNext(s), "the drain may be what has closed the gate")
	require.Empty(t, s.GatedReboots())
	require.Equal(t, "M2 acquired a lease to restart K3s", describeNext(testSite(closed, withMachine("m2", requestsK3sRestart))))

	s = testSite(closed, withMachine("w1", on("v2"), func(m *Machine) { m.Previous = Image{Digest: "v1", Version: "v1"} }))
	s.State = Apply(s.State, Start{Target: Image{Digest: "v2"}}, Undo{})
	require.Equal(t, "W1 acquired a lease to reboot into v1", describeNext(s))
}

func grantUpgrade(id string, image Image) GrantLease {
	return GrantLease{ID: id, Subject: Subject{KindUpgrade, image.Digest}, Image: image}
}

func TestResizing_DoesNotWaitForWindow(t *testing.T) {
	s := testSite(withMachine("w1", func(m *Machine) { m.Request.Kind = KindReassignment }))
	s.Now = time.Date(2027, 1, 4, 12, 0, 0, 0, time.UTC)
	s.Window = Window{Start: 2 * time.Hour, Length: 2 * time.Hour}
	require.Equal(t, condition.WaitingForWindow, RequestWaitReason(s, "w1").Code)
	s.Resizing = "w1"
	require.Contains(t, Apply(s.State, Next(s)...).Leases, "w1")
}

// The masters have reached K3s v1.37, and the workers still run v1.36. Then w1 succeeds a lost master.
func TestSuccessor_WithOlderK3sCatchesUpWithoutLease(t *testing.T) {
	target := Image{Digest: "v2", Version: "v2", K3s: skew.Parse("v1.37.0+k3s1")}
	s := testSite(replaced, withMachine("m3", dead))
	s.State = Apply(s.State, Start{Target: target}, MarkStaged{})
	s.machine("m1").Running, s.machine("m2").Running = target, target
	w1 := s.machine("w1")
	w1.Running.K3s, w1.Master, w1.HealthyFor = skew.Parse("v1.36.6+k3s1"), true, 0
	require.NotEqual(t, CatchingUp, MachineProgress(s, "w1").Step, "a member of etcd may be one version behind")
	w1.Joining = true
	require.Equal(t, CatchingUp, MachineProgress(s, "w1").Step)
}
