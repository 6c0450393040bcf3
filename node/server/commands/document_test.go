package commands

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func (s *shop) document() string {
	text, err := s.ConfigurationText(s.t.Context(), nil)
	require.NoError(s.t, err)
	return text.Text
}

func (s *shop) as(role roles.AccessLevel, req api.RolloutRequest) error {
	_, err := s.ChangeRollout(api.WithCaller(s.t.Context(), &api.Caller{Me: api.Me{Name: "anna", Role: role}}), req)
	return err
}

var (
	startV2 = api.RolloutRequest{Action: api.RolloutStart, Target: &rollout.Image{Source: "shop:v2"}}
	undo    = api.RolloutRequest{Action: api.RolloutUndo}
)

// runningValues returns the site's value for the till.
func (s *shop) runningValues() string {
	now := s.Snapshot()
	values, err := s.Secrets.Values(now.View, now.Settings.Values)
	require.NoError(s.t, err)
	return strings.TrimSpace(values["till"].Reveal())
}

func (s *shop) preview(text string, fleet *roles.Fleet) api.ConfigurationPlan {
	s.t.Helper()
	plan, err := s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{
		Action: api.ConfigurationApply, Text: shopText + text, Fleet: fleet, DryRun: true,
	})
	require.NoError(s.t, err)
	return plan
}

func TestRolloutStart_OverridesReleaseUntilItsLineChanges(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		require.NoError(s.t, s.as(roles.LevelAdmin, startV2))
		require.Equal(s.t, shopText+till("v1", "old"), s.document())
		s.awaitWindow()
		s.requireStarted("os2", "v2 with old")

		plan := s.preview(till("v1", "old"), nil)
		require.True(s.t, plan.Repeats)
		require.Contains(s.t, plan.Notes()[0], "upgrade.release: v2 (anna")
		s.apply(true, till("v1", "new"))
		s.requireStarted("v2 with new")

		overrides := s.requireState(api.ConfigurationDone).Overrides
		line := strings.Split(overrides[0].Advice, "`")[1]
		require.Empty(s.t, s.apply(true, line+"\napplications.values: {till: {key: new}}\n"))
		s.requireStarted()
		require.Empty(s.t, s.requireState(api.ConfigurationDone).Overrides)
	})
}

func TestChangeConfiguration_DeletedLineKeepsReleaseThatHasStarted(t *testing.T) {
	const values = "applications.values: {till: {key: old}}\n"
	for before, want := range map[string]string{"v1": "shop:v1", "typo": "oci:shop@sha256:v1"} {
		inOpenShop(t, func(s *shop) {
			s.apply(true, till(before, "old"))
			s.run()
			require.Empty(s.t, s.apply(true, values))
			s.requireStarted()
			status := s.requireState(api.ConfigurationDone)
			require.Equal(s.t, want, status.Release)
			require.Equal(s.t, "v1", s.Snapshot().RolloutState.Target.Version)
			require.Contains(s.t, status.Overrides[0].Advice, want)
			require.True(s.t, s.preview(values, nil).Repeats)
		})
	}
}

func TestChangeConfiguration_UnchangedFileRetriesReleaseOfCommand(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		require.NoError(s.t, s.as(roles.LevelAdmin, startV2))
		s.decide(rollout.Halt{Reason: condition.TypeRolloutHalted.Warning("It has failed.").List()})
		s.requireState(api.ConfigurationHalted)
		s.apply(true, till("v1", "old"))
		s.requireStarted("os2", "v2 with old")
		require.Len(s.t, s.requireState(api.ConfigurationDone).Overrides, 1)
	})
}

func TestChangeConfiguration_FleetRevertsOverridesOnceConfirmed(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		text := till("v1", "old") + "p2p.users: []\n"
		s.apply(false, text)
		s.run()
		require.NoError(s.t, s.as(roles.LevelAdmin, startV2))
		_, err := s.AddUser(s.t.Context(), api.UserRequest{ID: userKey, Name: "bob", Role: roles.LevelAdmin})
		require.NoError(s.t, err)

		plan := s.preview(text, new(roles.Fleet))
		require.False(s.t, plan.Repeats)
		require.Len(s.t, plan.Overwrites, 2)
		req := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: shopText + text, Fleet: &roles.Fleet{Serial: 1}}
		_, err = s.ChangeConfiguration(s.t.Context(), req)
		require.ErrorIs(s.t, err, api.ErrRefused)
		req.Overwrite = true
		_, err = s.ChangeConfiguration(s.t.Context(), req)
		require.NoError(s.t, err)
		s.requireStarted()
		status := s.requireState(api.ConfigurationDone)
		require.Equal(s.t, "shop:v1", status.Release)
		require.Empty(s.t, status.Overrides)
		require.Empty(s.t, roles.Admins(s.Snapshot().View))
		require.Contains(s.t, s.preview("", new(roles.Fleet)).Changes,
			api.ConfigurationChange{Key: "upgrade.release", Text: "none instead of shop:v1"})
	})
}

func TestRolloutUndo_SelectsOnlyPreviousReleaseWithItsValues(t *testing.T) {
	for name, started := range map[string][]string{"installed": {"v1 with old", "os1"}, "deferred": nil, "unresolved": nil} {
		inOpenShop(t, func(s *shop) {
			if name == "unresolved" {
				delete(s.images, "shop:v2")
			}
			s.apply(name == "installed", till("v2", "new")+"p2p.join: approval\n")
			s.run()
			s.started = nil
			require.NoError(s.t, s.as(roles.LevelOperator, undo), name)
			s.requireStarted(started...)
			status := s.requireState(api.ConfigurationDone)
			require.Contains(s.t, status.Overrides[1].Text, "the earlier till.key;")
			require.Equal(s.t, "oci:shop@sha256:v1", status.Release, name)
			require.Equal(s.t, "key: old", s.runningValues(), name)
			require.Equal(s.t, roles.JoinApproval, s.Snapshot().State.Policy.Join, name)
			require.Error(s.t, s.as(roles.LevelOperator, undo), name)
			require.NoError(s.t, s.as(roles.LevelOperator, api.RolloutRequest{Action: api.RolloutPause}))
			require.NoError(s.t, s.as(roles.LevelOperator, api.RolloutRequest{Action: api.RolloutResume}))

			plan, err := s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{
				Action: api.ConfigurationApply, Text: s.document(), Now: true,
			})
			require.NoError(s.t, err)
			require.Empty(s.t, plan.Changes, "the same file does not revert the undo")
			s.requireStarted()

			s.apply(true, till("v2", "new")+"p2p.join: lan\n")
			s.requireStarted()
			require.Equal(s.t, status.Overrides, s.requireState(api.ConfigurationDone).Overrides, name)
		})
	}
}

func TestChangeRollout_RefusesToOverrideDelegatedRelease(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		s.apply(false, "applications.values: {till: {key: old}}\n")
		s.run()
		s.apply(true, "upgrade.follow: site-resource\napplications.values: {till: {key: new}}\n")
		s.requireStarted() // the values are for the resource's bundle
		for _, req := range []api.RolloutRequest{startV2, undo} {
			err := s.as(roles.LevelAdmin, req)
			require.ErrorIs(s.t, err, api.ErrRefused)
			require.ErrorContains(s.t, err, "Site resource")
		}
		byOwner := startV2
		byOwner.Resource = "1"
		require.NoError(s.t, s.as(roles.LevelAdmin, byOwner))

		repair := api.RolloutRequest{Action: api.RolloutRepair}
		require.ErrorIs(s.t, s.as(roles.LevelOperator, repair), api.ErrRefused)
		require.NoError(s.t, s.as(roles.LevelAdmin, repair))
		s.requireStarted("v1 with old") // although v2 waits
		s.awaitWindow()
		s.requireStarted("os2", "v2 with new")
	})
}

func TestUsers_AreOverridesThatCarryNoOtherChange(t *testing.T) {
	inNewShop(t, func(s *shop) {
		_, err := s.AddUser(s.t.Context(), api.UserRequest{ID: userKey, Name: "bob", Role: roles.LevelAdmin})
		require.NoError(s.t, err)
		require.Equal(s.t, shopText, s.document())
		require.Len(s.t, s.requireState(api.ConfigurationNone).Overrides, 1, "no node replaces its file for that")

		text := "p2p.users: [{name: bob, role: admin, key: " + userKey + "}]\nruncmd: [date]\n"
		s.apply(false, text)
		s.run()
		before := s.requireState(api.ConfigurationDeferred)
		_, err = s.RemoveUser(s.t.Context(), userKey)
		require.NoError(s.t, err)
		require.Equal(s.t, shopText+text, s.document())
		s.requireStarted()
		after := s.requireState(api.ConfigurationDeferred)
		require.True(s.t, after.Overrides[0].IsRemoval)
		access, err := s.Users(s.t.Context(), nil)
		require.NoError(s.t, err)
		require.Equal(s.t, after.Overrides, access.Overrides)
		after.Overrides = before.Overrides
		require.Equal(s.t, before, after)

		s.apply(false, text)
		_, err = s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{Action: api.ConfigurationUndo})
		require.NoError(s.t, err)
		require.Empty(s.t, roles.Admins(s.Snapshot().View))
	})
}

func TestAddUser_DemotesWithoutOverride(t *testing.T) {
	inNewShop(t, func(s *shop) {
		demote := func(role roles.AccessLevel) error {
			_, err := s.AddUser(s.t.Context(), api.UserRequest{ID: userKey, Name: "bob", Role: role, IsDemotion: true})
			return err
		}
		require.ErrorIs(s.t, demote(roles.LevelViewer), api.ErrRefused)
		s.apply(false, "p2p.users: [{name: bob, role: admin, key: "+userKey+"}]\nruncmd: [date]\n")
		s.run()
		require.NoError(s.t, demote(roles.LevelViewer))
		require.ErrorIs(s.t, demote(roles.LevelAdmin), api.ErrRefused)
		require.Empty(s.t, roles.Admins(s.Snapshot().View))
		require.Empty(s.t, s.requireState(api.ConfigurationDeferred).Overrides)
	})
}

func TestRemoveUser_NeedsNoReadableDocument(t *testing.T) {
	s := newConfigSite(t, "a")
	s.mustChange("p2p.users: [{name: bob, role: admin, key: " + userKey + "}]")
	s.setRole(s.worker, roles.MasterHA)
	_, err := s.worker.RemoveUser(t.Context(), userKey)
	require.NoError(t, err)
	require.Empty(t, roles.Admins(s.ledger.View()))
}

func TestRolloutStart_GivesEarlierReleaseItsOwnValues(t *testing.T) {
	for isInstalled, started := range map[bool][]string{false: nil, true: {"os1", "v1 with old"}} {
		inOpenShop(t, func(s *shop) {
			s.apply(isInstalled, till("v2", "new"))
			s.run()
			s.started = nil
			back := api.RolloutRequest{Action: api.RolloutStart, Target: &rollout.Image{Source: "shop:v1"}, Now: true}
			require.NoError(s.t, s.as(roles.LevelAdmin, back))
			s.requireStarted(started...)
			require.Equal(s.t, "key: old", s.runningValues())
		})
	}
}

func TestRolloutUndo_KeepsReleaseIfOnlyValuesAreNew(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		s.apply(true, till("v2", "new"))
		s.requireStarted("os2", "v2 with new")
		s.apply(false, till("v2", "typo"))
		s.run()
		require.NoError(s.t, s.as(roles.LevelOperator, undo))
		s.requireStarted()
		require.Equal(s.t, "shop:v2", s.requireState(api.ConfigurationDone).Release)
		require.Equal(s.t, "key: new", s.runningValues())
	})
}
