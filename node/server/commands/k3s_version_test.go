package commands

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/roles/rollout"
)

// runsK3s makes the box run os1 with K3s v1.36.1, and publishes a bundle "shop:next" with another version.
func (s *shop) runsK3s(next string) rollout.Image {
	s.facts.ImageVersion, s.facts.Rollout.K3s = "os1", skew.Parse("v1.36.1+k3s1")
	s.run()
	bundle := shopBundle("next", "os3")
	bundle.K3s = skew.Parse(next)
	s.images["shop:next"] = bundle
	return bundle
}

func TestK3sRules_RefuseCommandAndConfigurationAlike(t *testing.T) {
	for version, want := range map[string]condition.Code{
		"v1.26.3+k3s1": condition.TargetDowngradesK3s,
		"v1.38.0+k3s1": condition.TargetSkipsK3sVersion,
		"v1.37.0+k3s1": condition.TargetSkipsK3sVersion, // a release of etcd
	} {
		inOpenShop(t, func(s *shop) {
			bundle := s.runsK3s(version)
			before := s.Snapshot().RolloutState
			_, err := s.ChangeRollout(s.t.Context(), api.RolloutRequest{Action: api.RolloutStart, Target: &bundle})
			require.ErrorIs(s.t, err, api.ErrRefused, version)
			var halt *rollout.HaltError
			require.ErrorAs(s.t, err, &halt)
			require.Equal(s.t, []condition.Code{want}, halt.Reason.Codes())

			_, err = s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{
				Action: api.ConfigurationApply, Text: shopText + till("next", "old"),
			})
			require.ErrorIs(s.t, err, api.ErrRefused, version)
			require.Equal(s.t, before, s.Snapshot().RolloutState)
		})
	}
}

func TestPreview_ShowsRunningVersionsBesideNewOnes(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		s.runsK3s("v1.36.2+k3s1")
		require.Equal(s.t, []string{
			"deferred: the reboot of box from os1 (K3s v1.36.1+k3s1) into os3 (K3s v1.36.2+k3s1)",
			"deferred: the trial of application next (replacing v1) with its values, which restarts the pods that change",
		}, s.apply(false, till("next", "old")))
	})
}

func TestPreview_ShowsNotesOfStagedImage(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		bundle := s.runsK3s("v1.36.2+k3s1")
		bundle.Notes = []string{"/home: hides /home/till/agent"}
		want := "note: " + bundle.Notes[0]
		started, err := s.ChangeRollout(s.t.Context(), api.RolloutRequest{Action: api.RolloutStart, Target: &bundle})
		require.NoError(s.t, err)
		require.Contains(s.t, started.Interruptions.Describe(), want)

		plan, err := s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{
			Action: api.ConfigurationApply, Text: shopText + till("next", "new"), DryRun: true,
		})
		require.NoError(s.t, err)
		require.Contains(s.t, plan.Interruptions.Describe(), want)

		status, err := s.Rollout(s.t.Context(), nil)
		require.NoError(s.t, err)
		var text strings.Builder
		require.NoError(s.t, api.WriteRollout(&text, status))
		require.Contains(s.t, text.String(), want)
	})
}
