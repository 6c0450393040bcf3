package commands

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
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

func TestRolloutStart_EditsDocumentThatOldFileDoesNotOverwriteUnasked(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		require.NoError(s.t, s.as(roles.LevelAdmin, startV2))
		require.Contains(s.t, s.document(), "release: oci:shop@sha256:v2")
		require.Contains(s.t, s.document(), "# The shop closes")
		s.awaitWindow()
		s.requireStarted("os2", "v2 with old")

		old := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: shopText + till("v1", "old")}
		_, err := s.ChangeConfiguration(s.t.Context(), old)
		require.ErrorIs(s.t, err, api.ErrRefused)
		require.ErrorContains(s.t, err, "upgrade.release: v2 (anna")
		s.apply(false, till("v2", "old")) // the file catches up
		s.run()
		require.Empty(s.t, s.requireState(api.ConfigurationDone).Edits)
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
			require.Contains(s.t, s.requireState(api.ConfigurationDone).Edits[1].Text, "the earlier till.key;")
			for _, want := range []string{"oci:shop@sha256:v1", "key: old", "join: approval"} {
				require.Contains(s.t, s.document(), want, name)
			}
			require.Error(s.t, s.as(roles.LevelOperator, undo), name)
			require.NoError(s.t, s.as(roles.LevelOperator, api.RolloutRequest{Action: api.RolloutPause}))
			require.NoError(s.t, s.as(roles.LevelOperator, api.RolloutRequest{Action: api.RolloutResume}))

			plan, err := s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{
				Action: api.ConfigurationApply, Text: s.document(), Now: true,
			})
			require.NoError(s.t, err)
			require.Empty(s.t, plan.Changes, "the document describes the site")
			s.requireStarted()
		})
	}
}

func TestChangeRollout_RefusesToEditDelegatedRelease(t *testing.T) {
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

func TestUsers_AreEditsThatCarryNoOtherChange(t *testing.T) {
	inNewShop(t, func(s *shop) {
		_, err := s.AddUser(s.t.Context(), api.UserRequest{ID: userKey, Name: "bob", Role: roles.LevelAdmin})
		require.NoError(s.t, err)
		require.Contains(s.t, s.document(), userKey)
		require.Len(s.t, s.requireState(api.ConfigurationNone).Edits, 1, "no node replaces its file for that")

		text := "p2p.users: [{name: bob, role: admin, key: " + userKey + "}]\nruncmd: [date]\n"
		s.apply(false, text)
		s.run()
		before := s.requireState(api.ConfigurationDeferred)
		_, err = s.RemoveUser(s.t.Context(), userKey)
		require.NoError(s.t, err)
		require.NotContains(s.t, s.document(), userKey)
		s.requireStarted()
		require.Equal(s.t, before, s.requireState(api.ConfigurationDeferred))

		s.apply(false, text)
		_, err = s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{Action: api.ConfigurationUndo})
		require.NoError(s.t, err)
		require.Empty(s.t, roles.Admins(s.Snapshot().View))
	})
}

func TestAddUser_DemotesWithoutEditByHand(t *testing.T) {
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
		require.Empty(s.t, s.requireState(api.ConfigurationDeferred).Edits)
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
			require.Contains(s.t, s.document(), "key: old")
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
		require.Contains(s.t, s.document(), "key: new")
	})
}
