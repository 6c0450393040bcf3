package rollout

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

// closedWindow returns a window that opens two hours after now.
func closedWindow(now time.Time) Window {
	return Window{Start: time.Duration((now.UTC().Hour()+2)%24) * time.Hour, Length: time.Hour}
}

func TestNext_GatesEveryInterruptionByWindowAndPause(t *testing.T) {
	revision := RestartRequest{Subject: Configuration("2")}
	for name, c := range map[string]struct {
		request RestartRequest
		scope   string
		isNow   bool // of the configuration
		waits   bool
	}{
		"a reboot":                           {request: RestartRequest{Subject: Reboot("")}, waits: true},
		"a reboot now":                       {request: RestartRequest{Subject: Reboot(""), Now: true}},
		"a reboot after an urgent revision":  {request: RestartRequest{Subject: Reboot("")}, isNow: true, waits: true},
		"a configuration that reboots":       {request: revision, scope: "machine", waits: true},
		"an urgent one":                      {request: revision, scope: "machine", isNow: true},
		"a configuration that restarts K3s":  {request: revision, scope: "k3s", waits: true},
		"one that restarts the agent":        {request: revision, scope: "agent"},
		"a restart of K3s for a certificate": {request: RestartRequest{Subject: K3sRestart()}},
	} {
		for _, why := range []condition.Code{condition.WaitingForWindow, condition.WaitingForResume} {
			s := newSimulation(1, 0, Image{Digest: "sha256:1"})
			s.tick()
			if why == condition.WaitingForWindow {
				s.Window = closedWindow(s.Now)
			} else {
				s.commit(Hold{HoldInfo: HoldInfo{Reason: byUser("stocktaking")}})
			}
			m := s.Machines[0]
			s.Configuration, s.State.Urgent = "2", c.isNow
			m.Request, m.Configuration.RestartScope = c.request, c.scope
			require.Equal(t, c.waits, len(Apply(s.State, Next(s.Input)...).Leases) == 0, name)
			require.Equal(t, c.waits, RequestWaitReason(s.Input, m.ID).Code == why, name)
		}
	}
}

func TestReleaseStatus_FollowsTheRollout(t *testing.T) {
	v2, v3 := Image{Digest: "sha256:2", Version: "v2"}, Image{Digest: "sha256:3", Version: "v3"}
	s := newSimulation(1, 1, Image{Digest: "sha256:1", Version: "v1"})
	runUntil := func(want ReleaseState, ticks int) {
		t.Helper()
		for range ticks {
			s.tick()
		}
		got, why := s.ReleaseStatus()
		require.Equal(t, want, got, why)
	}
	s.Release, s.Window = "os:v2", closedWindow(s.Now)
	require.True(t, s.IsReleaseDue())
	s.commit(s.StartRelease(v2))
	require.False(t, s.IsReleaseDue())
	runUntil(ReleaseDeferred, 30)
	require.Equal(t, "v1", s.node("w1").Running.Version)
	runUntil(ReleaseDone, 180)
	s.commit(Hold{HoldInfo: HoldInfo{Reason: byUser("stocktaking")}})
	runUntil(ReleaseDone, 1)

	s.Release = "os:v3"
	require.True(t, s.IsReleaseDue())
	s.commit(s.StartRelease(v3))
	runUntil(ReleaseDeferred, 10)
	s.State.Urgent = true
	runUntil(ReleaseDone, 60)
}

func TestK3sConflict_RecognisesImagesThatTheSiteHasRun(t *testing.T) {
	s := newSimulation(1, 0, Image{Digest: "sha256:3", K3s: skew.Version{Minor: 36}})
	s.State.History = []HistoryEntry{{Image: Image{Digest: "sha256:1", K3s: skew.Version{Minor: 35}}}}
	s.Machines[0].Previous = Image{Digest: "sha256:2", K3s: skew.Version{Minor: 35}}
	for _, image := range []Image{{Digest: "sha256:1"}, {Digest: "sha256:2"}, {Digest: "sha256:0", K3s: skew.Version{Minor: 34}}} {
		require.Equal(t, condition.TargetDowngradesK3s, s.K3sConflict(image).Code, image)
	}
	require.Zero(t, s.K3sConflict(Image{Digest: "sha256:4"}))
	require.Zero(t, s.K3sConflict(Image{Digest: "sha256:4", K3s: skew.Version{Minor: 36}}))
}

func TestNext_RestartsK3sOutsideWindowOnlyOnBrokenNode(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "sha256:1"})
	s.Configuration, s.Window = "2", closedWindow(s.Now)
	m := s.node("w1")
	m.Request.Subject, m.Configuration.RestartScope, m.HealthyFor = Configuration("2"), "k3s", 0
	require.Empty(t, Next(s.Input), "it may just have booted")
	m.Configuration.NeedsRepair = true
	require.Equal(t, []Decision{GrantLease{ID: "w1", Subject: m.Request.Subject}}, Next(s.Input))
}

func TestUndo_StartsRemainingReleaseForANewMachine(t *testing.T) {
	image := func(version string) Image { return Image{Digest: version, Version: version, K3s: lateK3s(33)} }
	s := newSimulation(1, 1, image("v1"))
	for _, version := range []string{"v2", "v3"} {
		s.Release = version
		s.commit(s.StartRelease(image(version)))
		s.run(60)
	}
	s.Release = "v2"
	s.commit(Withdraw{}, s.KeepTarget())
	s.run(60)
	require.Equal(t, []string{"v2", "v2"}, s.versions())
	require.False(t, s.IsReleaseDue(), "every node has it")

	s.add("w2", false, image("v1"))
	s.tick()
	require.True(t, s.IsReleaseDue())
	s.commit(s.StartRelease(image("v2")))
	s.run(60)
	require.Equal(t, []string{"v2", "v2", "v2"}, s.versions())
}
