package commands

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// This is the story of TestLongOwner_KeepsOneFileForAYear in e2e/site, without machines.
func TestOwner_KeepsOneFileThroughEveryCommand(t *testing.T) {
	second := identitytest.PeerID(t, 2).String()
	firstDay := "p2p.users: [{name: anna, role: admin, key: " + userKey + "}]\n"
	file := firstDay
	inNewShop(t, func(s *shop) {
		s.images["os:v3"] = rollout.Image{Digest: "os3", Version: "os3", Source: "oci:os@os3"}
		require.Empty(s.t, s.apply(true, file))
		s.run()
		requireSite := func(version string) {
			s.t.Helper()
			require.Equal(s.t, shopText+file, s.document(), "no command rewrites the file")
			require.ElementsMatch(s.t, []roles.NodeID{userKey, roles.NodeID(second)}, roles.Admins(s.Snapshot().View))
			require.Equal(s.t, version, s.facts.Image)
			require.Equal(s.t, "site:"+version, strings.Replace(s.requireState(api.ConfigurationDone).Release, "os:v", "site:os", 1))
		}

		s.t.Log("an upgrade from an archive, a second laptop, and an edit")
		archive := rollout.Image{Digest: "os2", Version: "os2", Source: "site:os2"}
		require.NoError(s.t, s.as(roles.LevelAdmin, api.RolloutRequest{Action: api.RolloutStart, Target: &archive, Now: true}))
		s.requireStarted("os2")
		_, err := s.AddUser(s.t.Context(), api.UserRequest{ID: second, Name: "anna", Role: roles.LevelAdmin})
		require.NoError(s.t, err)
		file += "p2p.replace_after: 1h\n"
		notes := fmt.Sprint(s.preview(file, nil).Notes())
		require.Contains(s.t, notes, second)
		require.NotContains(s.t, notes, "site:", "that is no line for a file")
		require.Empty(s.t, s.apply(true, file))
		s.requireStarted()
		requireSite("os2")

		s.t.Log("an upgrade by the file, its undo, and an edit")
		file += "upgrade.release: os:v3\n"
		require.Len(s.t, s.preview(file, nil).Overwrites, 1)
		s.apply(true, file)
		s.requireStarted("os3")
		requireSite("os3")
		require.NoError(s.t, s.as(roles.LevelAdmin, undo))
		s.requireStarted("os2")
		file += "p2p.join: approval\n"
		require.Empty(s.t, s.apply(true, file))
		s.requireStarted()
		requireSite("os2")

		s.t.Log("the first commit, and an undo of that")
		latest := file
		file = firstDay
		require.Empty(s.t, s.apply(true, file))
		s.requireStarted()
		requireSite("os2")
		plan, err := s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{Action: api.ConfigurationUndo, DryRun: true})
		require.NoError(s.t, err)
		require.Contains(s.t, fmt.Sprint(plan.Effects()), "into os3", "the line returns, and the preview says so")
		file = latest
	})
	inNewShop(t, func(s *shop) { // a rebuilt site
		s.images["os:v3"] = rollout.Image{Digest: "os3", Version: "os3"}
		s.apply(true, file)
		s.requireStarted("os3")
		require.Empty(s.t, s.requireState(api.ConfigurationDone).Overrides)
	})
}
