package checks

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestMembersOf_MarksTheMasters(t *testing.T) {
	s := controllertest.NewSingleNodeSite(t).Snapshot()
	require.Equal(t, []health.Node{{ID: s.Self, IsMaster: true}}, membersOf(s, time.Now()))
}

func TestMembersOf_DoesNotMarkWorkers(t *testing.T) {
	s := controllertest.NewLANSite(t)
	worker := s.Join("w1", roles.Worker)
	s.Publish("w1", site.Facts{})
	isMaster := map[roles.NodeID]bool{}
	for _, n := range membersOf(s.SnapshotOf("w1"), time.Now()) {
		isMaster[n.ID] = n.IsMaster
	}
	require.Equal(t, map[roles.NodeID]bool{s.ID("m1"): true, s.ID("m2"): true, worker: false}, isMaster)
}

func TestRevisionCheck_FailsAfterAWholeWindow(t *testing.T) {
	hour := func(h int) time.Time { return time.Date(2026, 1, 1, h, 0, 0, 0, time.UTC) }
	nightly := rollout.Window{Start: 2 * time.Hour, Length: 3 * time.Hour}
	for name, c := range map[string]struct {
		window           rollout.Window
		applied, overdue int
	}{
		"applied at noon":     {nightly, 12, 29},
		"applied in a window": {nightly, 4, 29},
		"applied just before": {nightly, 1, 5},
		"there is no window":  {rollout.Window{}, 1, 25},
	} {
		configuration := api.Configuration{State: api.ConfigurationDeferred, Revision: &roles.Revision{CreatedAt: hour(c.applied)}}
		at := func(h int) health.Result {
			return new(revisionCheck).decide(rollout.Input{Now: hour(h), Window: c.window}, configuration)
		}
		require.Equal(t, api.CheckPassing, at(c.overdue-1).State, name)
		require.True(t, at(c.overdue).Causes.Has(condition.RevisionOverdue), name)
	}
	halted := new(revisionCheck).decide(rollout.Input{}, api.Configuration{State: api.ConfigurationHalted})
	require.Equal(t, api.CheckFailing, halted.State)
}

func TestDecideApplication_FailsUntilTheReleaseIsInstalled(t *testing.T) {
	s := &site.Snapshot{}
	s.State.Policy.Kubernetes = true
	after := func(decisions ...rollout.Decision) api.CheckState {
		s.RolloutState = rollout.Apply(s.RolloutState, decisions...)
		r, _ := decideApplication(s)
		return r.State
	}
	require.Equal(t, api.CheckNotApplicable, after())
	s.Settings.Release = "registry.example/shop:v1"
	require.Equal(t, api.CheckFailing, after())
	bundle := rollout.Image{Digest: "v1", Application: rollout.Application{Digest: "v1"}}
	require.Equal(t, api.CheckFailing, after(rollout.Start{Target: bundle, Revision: "v1"}))
	require.Empty(t, after(rollout.BeginTrial{Application: bundle.Application}), "the coordinator observes it")
	require.Equal(t, api.CheckFailing, after(rollout.FailApplication{Desired: s.RolloutState.DesiredApplication()}))
}

func TestRevisionCheck_FailsIfARebootStalls(t *testing.T) {
	gate := func(object string) rollout.Input {
		return rollout.Input{Gate: condition.WaitingForGate.New("object", object, "reason", "it is degraded")}
	}
	hook := rollout.Input{Machines: []*rollout.Machine{
		{ID: "w1", Alive: true, Postponement: condition.RestartHookFailed.New("error", "exit status 1")},
	}}
	var check revisionCheck
	now := time.Now()
	after := func(elapsed time.Duration, in rollout.Input) []condition.Code {
		now = now.Add(elapsed)
		in.Now = now
		return check.decide(in, api.Configuration{}).Causes.Codes()
	}
	require.Empty(t, after(0, gate("Volume a")))
	require.Empty(t, after(stallTimeout, gate("Volume b")), "another object is progress")
	require.Equal(t, []condition.Code{condition.RebootStalled, condition.WaitingForGate}, after(stallTimeout, gate("Volume b")))
	require.Empty(t, after(0, hook))
	require.Equal(t, []condition.Code{condition.RebootStalled, condition.RestartHookFailed}, after(stallTimeout, hook))
	require.Empty(t, after(0, rollout.Input{}))
	require.Empty(t, after(stallTimeout, rollout.Input{Gate: condition.WaitingForGateCheck.New()}))
}

func TestRevisionCheck_FailsWhileADrainDoes(t *testing.T) {
	failed := condition.DrainFailed.New("error", "unexpected EOF")
	reboot := rollout.RestartRequest{Subject: rollout.Reboot("")}
	m := &rollout.Machine{ID: "w1", Alive: true, Request: reboot, Postponement: failed}
	in := rollout.Input{Machines: []*rollout.Machine{m}}
	var check revisionCheck
	fails := func() bool { return check.decide(in, api.Configuration{}).Causes.Has(condition.DrainFailed) }
	require.True(t, fails())

	m.Postponement = condition.Condition{}
	require.True(t, fails(), "the node is about to try again")
	in.State.Leases = map[string]rollout.Lease{"w1": {Subject: reboot.Subject, Fence: 1}}
	require.True(t, fails(), "it tries again")
	in.State.Leases["w1"] = rollout.Lease{Subject: reboot.Subject, Fence: 1, Started: true}
	require.False(t, fails(), "it reboots")

	in.State.Leases = nil
	m.Postponement = failed
	require.True(t, fails())
	m.Postponement = condition.RebootAwaitsJob.New("pod", "shop/backup-1", "budget", "backup")
	require.False(t, fails(), "the drain works again")
	m.Postponement, m.Request = failed, rollout.RestartRequest{}
	require.False(t, fails(), "no reboot is wanted")
}
