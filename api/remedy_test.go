package api

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestAdaptRemedies_TargetsTheNodeOfEachReport(t *testing.T) {
	reports := func(hostname string) condition.Reports {
		return condition.Reports{{Hostname: hostname, Remedy: condition.Advise("%s", condition.OnNode.Run("muster logs"))}}
	}
	status := func() *Status {
		return &Status{Hostname: "a", Conditions: reports(""), Health: Health{Checks: []Check{{Causes: reports("b")}}}}
	}
	laptop, s := &Client{Site: "shop"}, status()
	laptop.adaptRemedies(s)
	require.Equal(t, "`muster --site shop --node a logs`", s.Conditions[0].Remedy.Text)
	require.Equal(t, "`muster --site shop --node b logs`", s.Health.Checks[0].Causes[0].Remedy.Text)

	r := &Rollout{Machines: []RolloutMachine{{Hostname: "c", Conditions: reports("")}}}
	laptop.adaptRemedies(r)
	require.Equal(t, "`muster --site shop --node c logs`", r.Machines[0].Conditions[0].Remedy.Text)

	s = status()
	new(Client).adaptRemedies(s)
	require.Equal(t, reports(""), s.Conditions)
	require.Equal(t, "`muster logs` on b", s.Health.Checks[0].Causes[0].Remedy.Text)
}
