package checks

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestReportApplication_ReportsFailedPodUntilTargetChanges(t *testing.T) {
	s := &site.Snapshot{}
	after := func(decisions ...rollout.Decision) condition.List {
		s.RolloutState = rollout.Apply(s.RolloutState, decisions...)
		result, err := ReportApplication(t.Context(), controllertest.Env(nil), s)
		require.NoError(t, err)
		return result.Conditions
	}
	try := func(version string) condition.List {
		bundle := rollout.Image{Digest: version, Application: rollout.Application{Digest: version, Version: version}}
		return after(rollout.Start{Target: bundle, Revision: version},
			rollout.BeginTrial{Application: bundle.Application})
	}
	pass := func() condition.List {
		return after(rollout.PassApplication{Desired: s.RolloutState.DesiredApplication()})
	}
	require.Empty(t, after())
	require.Equal(t, []condition.Code{condition.ApplicationOnTrial}, try("v8").Codes())
	require.Empty(t, pass())
	require.Equal(t, []condition.Code{condition.ApplicationOnTrial}, try("v9").Codes())
	crashed := condition.PodNotReady.New("namespace", "shop", "pod", "web-6f9", "chart", "till", "reason", "Error")
	after(rollout.FailApplication{Desired: s.RolloutState.DesiredApplication(), Reason: crashed})
	found := pass()
	require.Equal(t, []condition.Code{condition.ApplicationTrialFailed, condition.ApplicationRolledBack}, found.Codes())
	require.Contains(t, found[0].String(), "shop/web-6f9")
	require.Empty(t, after(rollout.Start{Revision: "stop"}))
}
