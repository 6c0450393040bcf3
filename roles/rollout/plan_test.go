package rollout

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
)

// This test compares upgrading one machine at a time with upgrading 10% of the workers at once.
func TestMaxUnavailable_SpeedsUpRolloutOf250Machines(t *testing.T) {
	hours := func(pace IntOrPercent) float64 {
		s := newSimulation(3, 247, Image{Digest: "v1", Version: "v1", K3s: lateK3s(33)})
		s.Strategy.MaxUnavailable = pace
		s.commit(Start{Target: Image{Digest: "v2", Version: "v2", K3s: lateK3s(33)}})
		for slices.ContainsFunc(s.Machines, func(m *Machine) bool { return m.Running.Digest != "v2" || m.HealthyFor == 0 }) {
			s.tick()
			require.Less(t, s.lapsed, 48*time.Hour)
		}
		return s.lapsed.Hours()
	}
	one, tenth := hours(IntOrPercent{Count: 1}), hours(IntOrPercent{Percent: 10})
	t.Logf("250 machines: %.1f hours one at a time, %.1f hours with a tenth of the workers at once", one, tenth)
	require.Greater(t, one, 10*tenth)
}

// w1 alone runs v2, but that says nothing about w2's platform. If it counted, w1's lease would remove the proof on which
// the lease depends, and be granted and released forever.
func TestNext_WaitsForEarlierUpgradeUntilProvenOnItsPlatform(t *testing.T) {
	s := testSite(withMachine("w1", on("v2")), withMachine("w2", dead))
	s.machine("w1").Platform, s.machine("w1").Staged, s.machine("w2").Platform = "amd64", "v3", "arm64"
	s.State.Target, s.State.Staged = Image{Digest: "v3"}, true
	s.Strategy.MaxUnavailable.Count = 2
	s.State = Apply(s.State, grantUpgrade("w2", Image{Digest: "v2"}), BeginRestart{"w2", 1})
	require.Empty(t, Next(s))

	s.machine("m1").Platform, s.machine("m1").Running.Digest = "arm64", "v2"
	require.Equal(t, []Decision{grantUpgrade("w1", Image{Digest: "v3"})}, Next(s))
}

// A master on hold does not block the workers, but its health check can still fail and take it back to the older K3s.
func TestNext_KeepsWorkersBehindMasterThatCanRollBack(t *testing.T) {
	v1, v2 := Image{Digest: "v1", K3s: lateK3s(33)}, Image{Digest: "v2", K3s: lateK3s(34)}
	s := newSimulation(1, 1, v1)
	master := s.node("m1")
	master.unhealthy = true
	s.commit(Start{Target: v2})
	for !master.trial {
		s.tick()
		require.Less(t, s.lapsed, time.Hour)
	}
	s.commit(Hold{"m1", HoldInfo{Reason: byUser("investigating")}})
	for master.HealthyFor == 0 {
		s.tick()
		require.NotContains(t, s.State.Leases, "w1")
	}
	require.Equal(t, v1, master.Running)
}

func TestStepTimers_RunDuringAPauseOnlyForAnUrgentChange(t *testing.T) {
	v2 := Image{Digest: "v2"}
	for _, isUrgent := range []bool{false, true} {
		s := testSite(withMachine("w1", dead))
		s.State = Apply(s.State, Start{Target: v2}, grantUpgrade("w1", v2), BeginRestart{"w1", 1},
			Hold{HoldInfo: HoldInfo{Reason: byUser("open day")}}, SetUrgent{isUrgent})
		s.Timers.Advance(s, 0)
		s.Timers.Advance(s, restartTimeout)
		require.Equal(t, isUrgent, Apply(s.State, Next(s)...).HaltReason.Has(condition.UpgradeStuck))
	}
}

func TestWindow_OpensAtLocalTime(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	at := func(text string) time.Time {
		at, err := time.ParseInLocation("2006-01-02 15:04", text, berlin)
		require.NoError(t, err)
		return at
	}
	nights := Window{Start: 22 * time.Hour, Length: 4 * time.Hour, Zone: berlin}
	sundays := Window{Days: []time.Weekday{time.Sunday}, Start: 3 * time.Hour, Length: time.Hour, Zone: berlin}
	for _, c := range []struct {
		name   string
		window Window
		now    string
		opens  string
		open   bool
	}{
		{"none is always open", Window{}, "2026-12-21 09:00", "2026-12-21 09:00", true},
		{"before it", nights, "2026-12-21 21:59", "2026-12-21 22:00", false},
		{"from its first minute", nights, "2026-12-21 22:00", "2026-12-21 22:00", true},
		{"past midnight", nights, "2026-12-22 01:59", "2026-12-21 22:00", true},
		{"until its last minute", nights, "2026-12-22 02:00", "2026-12-22 22:00", false},
		{"on another day", sundays, "2026-12-21 03:30", "2026-12-27 03:00", false},
		{"on the day on which the clock goes forward", sundays, "2026-03-29 03:30", "2026-03-29 03:00", true},
		{"on the day on which it goes back", sundays, "2026-10-25 03:59", "2026-10-25 03:00", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			opens, _ := c.window.next(at(c.now))
			open := !opens.After(at(c.now))
			require.Equal(t, c.open, open)
			require.Equal(t, c.opens, opens.In(berlin).Format("2006-01-02 15:04"))
		})
	}
}

func TestIntOrPercent_ResolvesToAtLeastOne(t *testing.T) {
	require.Equal(t, 1, IntOrPercent{}.resolve(250))
	require.Equal(t, 1, IntOrPercent{Percent: 10}.resolve(9))
	require.Equal(t, 25, IntOrPercent{Percent: 10}.resolve(250))
	require.Equal(t, 3, IntOrPercent{Count: 3}.resolve(250))
}

// The machine fetches the image again without blocking the others.
func TestUpgradeLease_IsRevokedIfStagedImageIsLost(t *testing.T) {
	v2 := Image{Digest: "v2", Version: "v2"}
	s := newSimulation(1, 1, Image{Digest: "v1", Version: "v1"}).Input
	s.State = Apply(s.State, Start{Target: v2}, MarkStaged{}, grantUpgrade("w1", v2))
	require.Equal(t, Draining, MachineProgress(s, "w1").Step)
	s.State = Apply(s.State, Next(s)...)
	require.Equal(t, Staging, MachineProgress(s, "w1").Step)
}

func TestUpgradeLease_OutlastsDrainTimeout(t *testing.T) {
	s := newSimulation(1, 2, Image{Digest: "sha256:7", Version: "v7"})
	s.node("w1").stuck = true
	s.DrainTimeout = DrainTimeout(15 * time.Minute)
	s.commit(Start{Target: Image{Digest: "sha256:8", Version: "v8"}})
	hasLease := func() bool { _, has := s.State.Leases["w1"]; return has }
	for !hasLease() {
		s.tick()
	}
	for range 30 {
		s.tick()
		require.True(t, hasLease())
	}
	for range 7 {
		s.tick()
	}
	require.False(t, hasLease(), "another one has it")
}

// A master with a slow API server still fetches the image, so the rollout needs no manual repair.
func TestStaging_ProceedsOnUnhealthyMaster(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "v1", Version: "v1"})
	s.commit(Start{Target: Image{Digest: "v2", Version: "v2"}})
	m := s.Machines[0]
	m.HealthyFor, m.UnhealthyReason = 0, reported("the API server is not ready")
	report := Status(s.Input)
	require.Equal(t, PhaseStaging, report.Phase)
	require.Empty(t, report.Conditions)
	require.Equal(t, Progress{ID: m.ID, Step: Staging, Image: s.State.Target}, report.Machines[0])
	m.Problem = reported("the disk is full")
	conditiontest.MatchAll(t, condition.List{
		condition.TypeUpdateUnavailable.Warning("has staged", "node", "m1", "image", "v2"),
		m.Problem.About("m1"),
	},
		Status(s.Input).Conditions)
}

// Only the master that imported the image has it, and one worker is off throughout.
func TestStaging_WaitsForUnreachableImage(t *testing.T) {
	s := newSimulation(3, 2, Image{Digest: "v1", Version: "v1"})
	off := s.node("w2")
	s.registry, off.off, off.Alive = false, true, false
	s.commit(Start{Target: Image{Digest: "v2", Version: "v2"}})
	s.node("m1").Staged = "v2"
	s.run(60)
	require.Equal(t, PhaseStaging, Status(s.Input).Phase)
	require.Empty(t, s.State.Leases)
	require.Equal(t, []string{"v1", "v1", "v1", "v1", "v1"}, s.versions())

	s.registry = true
	s.tickUntil(t, func() bool {
		isLeased := func(m *Machine) bool { return m.Master && s.hasLease(m.ID)() }
		if first := slices.IndexFunc(s.Machines, isLeased); first >= 0 {
			require.False(t, slices.ContainsFunc(s.Machines[first+1:], isLeased), "two masters hold leases at once")
		}
		return Status(s.Input).Phase == PhaseDone
	})
	require.Equal(t, []string{"v2", "v2", "v2", "v2", "v1"}, s.versions())

	off.off = false
	off.boot()
	s.tickUntil(t, func() bool { return off.Running.Version == "v2" && Status(s.Input).Phase == PhaseDone })
}

func TestProgress_ReportsWhetherANodeIsHeld(t *testing.T) {
	s := newSimulation(1, 2, Image{Digest: "v1", Version: "v1"})
	s.node("w2").Running = Image{}
	s.commit(Start{Target: Image{Digest: "v2", Version: "v2"}},
		Hold{"w1", HoldInfo{Reason: byUser("spare"), Until: s.Now.Add(time.Hour)}})
	held, skipped := MachineProgress(s.Input, "w1"), MachineProgress(s.Input, "w2")
	require.True(t, held.Held)
	conditiontest.MatchAll(t, condition.List{condition.NodeHeld.New(), condition.PausedByUser.New(), condition.TypeUpgradeSkipped.Pending("hold ends")},
		held.Conditions)
	require.Equal(t, Skipped, skipped.Step)
	require.False(t, skipped.Held)
	s.Now = s.Now.Add(time.Hour)
	require.False(t, MachineProgress(s.Input, "w1").Held)
}

// The ledger refuses a record over 64 KiB (decisions.MaxValueSize), which would block every restart decision.
func TestRolloutState_FitsOneRecordInLargeSite(t *testing.T) {
	digest := func(n int) string { return fmt.Sprintf("sha256:%064d", n) }
	s := newSimulation(1, 600, Image{Digest: digest(1), Version: "v1.2.3", K3s: lateK3s(33)})
	for i, b := range s.nodes {
		b.ID = fmt.Sprintf("12D3KooW%044d", i)
	}
	s.Coordinator = s.nodes[0].ID
	s.Strategy.MaxUnavailable.Percent = 100
	s.commit(Start{Target: Image{Digest: digest(2), Version: "v1.2.4", K3s: lateK3s(33), Source: "oci:registry.example.com/edge/box:v1.2.4"}})
	most := 0
	for most < maxLeases {
		s.tick()
		require.Less(t, s.lapsed, time.Hour)
		most = max(most, len(s.State.Leases))
		text, err := json.Marshal(s.State)
		require.NoError(t, err)
		require.Less(t, len(text), 48<<10, "%d leases leave no space for holds and quarantine", len(s.State.Leases))
	}
}

func TestNext_DeletesExpiredAndOrphanedHolds(t *testing.T) {
	s := newSimulation(1, 3, Image{Digest: "v1", Version: "v1"})
	s.commit(
		Hold{"", HoldInfo{Reason: byUser("the weekend"), Until: s.Now.Add(time.Minute)}}, Halt{Reason: byUser("somebody has to look")},
		Hold{"w1", HoldInfo{Reason: byUser("it was removed later")}}, Hold{"w2", HoldInfo{Reason: byUser("it was idle"), Until: s.Now.Add(time.Minute)}},
		Hold{"w3", HoldInfo{Reason: byUser("somebody holds it")}},
	)
	s.remove("w1")
	s.tick()
	require.Equal(t, []string{"", "w2", "w3"}, slices.Sorted(maps.Keys(s.State.Holds)))
	s.Now = s.Now.Add(24 * time.Hour)
	s.tick()
	require.Equal(t, []string{"", "w3"}, slices.Sorted(maps.Keys(s.State.Holds)))
	require.Equal(t, byUser("somebody has to look"), s.State.HaltReason)
}

func TestPostponement_BlocksOnlyReboots(t *testing.T) {
	postponed := condition.RebootPostponed.New("pod", "shop/db-1", "budget", "db-primary")
	m := &Machine{ID: "m1", Master: true, Alive: true, HealthyFor: time.Hour, Postponement: postponed}
	for request, waits := range map[RestartRequest]bool{
		{Subject: Reboot("")}: true, {Subject: Reboot(""), Now: true}: true,
		{Subject: K3sRestart()}: false, {Subject: Configuration("restarts only the agent")}: false,
	} {
		m.Request = request
		s := Input{Machines: []*Machine{m}}
		require.Equal(t, waits, !RequestWaitReason(s, m.ID).IsZero(), request)
	}

	image := Image{Digest: "sha256:8"}
	m.Request, m.Running, m.Staged = RestartRequest{}, Image{Digest: "sha256:7"}, image.Digest
	s := Input{Machines: []*Machine{m}}
	s.State = Apply(s.State, Start{Target: image}, MarkStaged{}, grantUpgrade(m.ID, image))
	require.Equal(t, []Decision{ReleaseLease{m.ID}}, Next(s))
}

func TestPostponement_LetsWorkersUpgradeBeforeMaster(t *testing.T) {
	old, image := Image{Digest: "sha256:7"}, Image{Digest: "sha256:8"}
	s := Input{Machines: []*Machine{
		{ID: "m1", Master: true, Running: old, Postponement: condition.RebootPostponed.New("pod", "db-1", "budget", "db")},
		{ID: "w1", Running: image},
		{ID: "w2", Running: old},
	}}
	for _, m := range s.Machines {
		m.Alive, m.HealthyFor, m.Staged = true, time.Hour, image.Digest
	}
	s.State = Apply(s.State, Start{Target: image}, MarkStaged{})
	require.Equal(t, []Decision{grantUpgrade("w2", image)}, Next(s))
}
