package commands

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const gateText = "upgrade.wait_for: [{apiVersion: v1, kind: Pod, namespace: shop, for: condition=Ready}]\n"

var skipGates = api.RolloutRequest{Action: api.RolloutResume, SkipGates: true}

// inGatedShop is like inOpenShop, for a shop whose upgrade to v2 waits for the window and for a gate that fails.
func inGatedShop(t *testing.T, test func(*shop)) {
	inOpenShop(t, func(s *shop) {
		require.Error(s.t, s.as(roles.LevelAdmin, skipGates), "there is no change")
		s.facts.Rollout.Gate = condition.WaitingForGate.New("object", "Pod shop/db-0", "reason", "Ready is not set")
		s.facts.Application.Stored = []string{s.images["shop:v2"].Application.Digest}
		s.apply(false, till("v2", "old")+gateText)
		s.requireStarted()
		test(s)
	})
}

func TestGates_AreShownAndEndWithTheKey(t *testing.T) {
	inGatedShop(t, func(s *shop) {
		s.awaitWindow()
		s.requireStarted()
		status, err := s.Rollout(s.t.Context(), nil)
		require.NoError(s.t, err)
		require.Contains(s.t, status.Machines[0].Conditions.Paragraph(), "Pod shop/db-0")
		require.Contains(s.t, s.requireState(api.ConfigurationProgressing).Conditions.Paragraph(), "Pod shop/db-0")

		s.apply(false, till("v2", "old"))
		s.requireStarted("os2", "v2 with old")
	})
}

func TestGates_AreSkippedByAnAdminForOneChange(t *testing.T) {
	inGatedShop(t, func(s *shop) {
		require.ErrorIs(s.t, s.as(roles.LevelOperator, skipGates), api.ErrRefused)
		require.NoError(s.t, s.as(roles.LevelAdmin, skipGates))
		s.awaitWindow()
		s.requireStarted("os2", "v2 with old")
		require.False(s.t, s.Snapshot().RolloutState.SkipsGates)

		require.NoError(s.t, s.as(roles.LevelOperator, api.RolloutRequest{Action: api.RolloutUndo}))
		s.run()
		require.Contains(s.t, s.started, "os1", "a rollback waits for no gate")
	})
}

func TestGates_ApplyAgainToTheNextConfiguration(t *testing.T) {
	inGatedShop(t, func(s *shop) {
		require.NoError(s.t, s.as(roles.LevelAdmin, skipGates))
		s.apply(false, till("v2", "old")+gateText+"upgrade.soak: 2m\n")
		require.False(s.t, s.Snapshot().RolloutState.SkipsGates)
	})
}

// After a stall no node has a lease, and each has applied the configuration.
func TestConfiguration_IsNotDoneWhileAWorkloadHoldsItUp(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		snapshot := *s.Snapshot()
		require.Equal(s.t, api.ConfigurationDone, configurationOf(&snapshot).State)
		snapshot.RolloutState.Trial = rollout.Trial{Subject: rollout.Configuration(snapshot.Configuration.TargetRevision().ID())}
		require.Equal(s.t, api.ConfigurationProgressing, configurationOf(&snapshot).State)
	})
}
