package node

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func newLaptop(t *testing.T) (_ client.Config, key string) {
	laptop := client.Config{Dir: t.TempDir()}
	id, err := laptop.Key()
	require.NoError(t, err)
	return laptop, id.ID().String()
}

// newAgentFromFile returns an agent whose configuration can be replaced.
func newAgentFromFile(t *testing.T, hostname string, text []byte) *testAgent {
	a, file := newTestAgent(t, hostname, loopbackConfig(testToken(t), "", 1)), filepath.Join(t.TempDir(), "site.yaml")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	a.opts.Load = func(ctx context.Context, overlay map[string][]byte) (*config.Config, error) {
		c, _, err := config.Load(ctx, config.Sources{Dirs: []string{filepath.Dir(file)}, Overlay: overlay})
		return c, err
	}
	var err error
	a.opts.Config, err = a.opts.Load(t.Context(), nil)
	require.NoError(t, err)
	return a
}

func TestFleet_EnrolsSiteAndKeepsStolenAdminKeyOut(t *testing.T) {
	t.Parallel()
	r, ctx := relaytest.Start(t), t.Context()
	anna, annaKey := newLaptop(t)
	thief, bobKey := newLaptop(t)
	_, carlKey := newLaptop(t)
	anna.SharedDir = t.TempDir()
	thief.SharedDir = anna.SharedDir
	baseWith := func(users string) string {
		return "#cloud-config\nk3s: {enabled: false}\np2p:\n  minimum_nodes: 1\n  disable_dht: true\n" +
			"  vpn: {create: false, use: false}\n  relays: [" + r.Spec.String() + "]\n" + users
	}
	admin := func(name, key string) string {
		return fmt.Sprintf("    - {name: %s, role: admin, key: %s}\n", name, key)
	}
	original := baseWith("  users:\n" + admin("anna", annaKey) + admin("bob", bobKey))
	require.NoError(t, os.WriteFile(filepath.Join(anna.SharedDir, "base.yaml"), []byte(original), 0o600))
	require.NoError(t, anna.WriteFile(fleet.InventoryFile, []byte("name,region\nshop,de\n"), 0o600))
	dir, err := fleet.OpenDirectory(anna)
	require.NoError(t, err)
	added, err := dir.Enrol(ctx)
	require.NoError(t, err)
	original = added[0].Text
	annaID, _ := identity.Parse(annaKey)
	r.Send(roster.Roster{Admins: roster.Admins{Keys: []peer.ID{annaID}}})
	dir, err = fleet.OpenDirectory(anna)
	require.NoError(t, err)
	require.Empty(t, dir.SendRoster(ctx))
	factoryToken, err := dir.OfflineToken(added[0], false)
	require.NoError(t, err)
	text, err := added[0].InstallationFile(factoryToken, true)
	require.NoError(t, err)
	row := func(laptop client.Config) fleet.Row {
		sites, err := fleet.Select(laptop, "region=de")
		require.NoError(t, err)
		table := fleet.OpenTable(laptop)
		require.NoError(t, table.Refresh(ctx, sites, fleet.RefreshOptions{}))
		return table.Rows(sites)[0]
	}
	require.Equal(t, fleet.StateNew, row(anna).State)

	a := newAgentFromFile(t, "box", text)
	a.start()
	a.waitUntil("the site is listed", func() bool { return row(anna).State == fleet.StateUnconfirmed })
	shop, err := anna.Site("shop")
	require.NoError(t, err)
	presence, err := anna.Presence(ctx, shop)
	require.NoError(t, err)
	require.NoError(t, anna.Pin(ctx, anna.Contact(ctx, shop, presence)))
	a.waitUntil("the site is healthy", func() bool { return row(anna).State == fleet.StateHealthy })
	require.Empty(t, roles.ManualChange(a.member.Load().ledger.View()), "a young site can still merge")
	pool := anna.ClientPool("shop")
	defer pool.Close()
	client := pool.Client("")
	change := func(action, text string) api.ConfigurationPlan {
		plan, err := api.Call(ctx, client, api.ChangeConfig, api.ConfigurationRequest{Action: action, Text: text})
		require.NoError(t, err)
		a.waitUntil("the configuration is good", func() bool {
			s, err := a.member.Load().watch.Snapshot()
			return err == nil && s.Configuration.LastGood == s.Configuration.Target
		})
		return plan
	}
	waitForUsers := func(want ...string) {
		a.waitUntil(fmt.Sprint("the users are ", want), func() bool {
			var names []string
			for _, user := range roles.All[roles.User](a.member.Load().ledger.View(), roles.PrefixUser) {
				names = append(names, user.Name)
			}
			return slices.Equal(want, slices.Sorted(slices.Values(names)))
		})
	}
	require.Empty(t, change(api.ConfigurationApply, original).Diff, "the site's configuration is exactly the base")

	digest := row(anna).Summary.Config
	change(api.ConfigurationApply, original+"applications.values: {till: {store: 117}}\nnodes: {box: {role: master}}\n")
	require.Len(t, digest, 8)
	require.Equal(t, digest, row(anna).Summary.Config, "every site may have its own values and nodes")

	for name, err := range map[string]error{
		"removal":  do(client, api.RemoveUser, annaKey),
		"demotion": do(client, api.AddUser, api.UserRequest{ID: annaKey, Name: "anna", Role: roles.LevelViewer}),
		"configuration": do(client, api.ChangeConfig, api.ConfigurationRequest{
			Action: api.ConfigurationApply, Text: baseWith("  users:\n" + admin("anna", carlKey)),
		}),
	} {
		require.ErrorContains(t, err, "your own admin access", name)
		requireExit(t, api.ExitRefused, err)
	}

	// Carl's removal shows when the undo has taken effect.
	require.NoError(t, do(client, api.RemoveUser, bobKey))
	next := baseWith("  users:\n" + admin("anna", annaKey) + admin("carl", carlKey))
	change(api.ConfigurationApply, next)
	waitForUsers("anna", "carl")
	require.NotEqual(t, digest, row(anna).Summary.Config)
	require.True(t, change(api.ConfigurationApply, next).Repeats)
	change(api.ConfigurationUndo, "")
	waitForUsers("anna")
	require.Equal(t, fleet.StateRefused, row(thief).State)

	change(api.ConfigurationApply, baseWith(""))
	require.NoError(t, do(client, api.AddUser, api.UserRequest{ID: bobKey, Name: "bob", Role: roles.LevelViewer}))
	waitForUsers("anna", "bob")

	before, err := anna.Site("shop")
	require.NoError(t, err)
	for _, want := range []bool{true, false} {
		rotated, err := api.Call(ctx, client, api.RotateTokenOnce, "after-factory")
		require.NoError(t, err)
		require.Equal(t, want, rotated)
	}
	require.Equal(t, fleet.StateHealthy, row(anna).State)
	after, err := anna.Site("shop")
	require.NoError(t, err)
	require.Equal(t, before.Key, after.Key)
	require.True(t, row(anna).HasNewToken)
}

func TestConfiguredUser_ReachesMachineWithoutSite(t *testing.T) {
	t.Parallel()
	laptop, key := newLaptop(t)
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 3)+"  users: [{name: anna, role: viewer, key: "+key+"}]\n")
	a.start()
	a.waitUntil("it searches", func() bool { return a.phase().Phase == api.PhaseSearching })
	member := api.SiteMember{ID: a.status().ID, Addresses: []string{fmt.Sprintf("127.0.0.1:%d", a.opts.Port)}}
	shop := api.Site{Version: api.SiteVersion, ID: "none", Name: "shop", Members: []api.SiteMember{member}}
	require.NoError(t, laptop.SaveSite(shop))
	found, err := laptop.Inspect(t.Context(), shop, nil, waitFor)
	require.NoError(t, err)
	summary := found.Summary
	require.Equal(t, api.SiteDegraded, summary.Health.Verdict())
	require.NotEmpty(t, summary.Conditions)
	require.True(t, a.tokens.Current().SiteKey().Verify(member.ID, "", summary.Proof))
}

func TestSummarize_StartsWithRootCauseAndOmitsDetails(t *testing.T) {
	status := api.Status{
		ID: "a", Conditions: condition.List{condition.QuorumLost.New(), condition.ClockSkew.New()}.RootCauses(nil),
		Health: apitest.Health(apitest.Failing(api.CheckNodes, condition.NodeUnreachable.New().About("b"))),
	}
	status.Health.Workloads = []api.Workload{{Name: "till"}}
	s := summarize(status, nil, api.Rollout{}, api.Configuration{})
	want := api.Check{Name: api.CheckNodes, State: api.CheckFailing, Subjects: []string{"b"}}
	require.Equal(t, apitest.Health(want), s.Health)
	require.Len(t, s.Conditions, 3)
	require.Equal(t, condition.NodeUnreachable, s.Conditions[0].Code)
	require.Equal(t, condition.QuorumLost, s.Conditions[1].Code)
}

func TestSummarize_ReportsApplication(t *testing.T) {
	progress := api.Rollout{
		Application: &api.RolloutApplication{Version: "v9", State: rollout.ModeFailed},
		Conditions:  condition.ValuesLost.New().List().Explain(nil),
	}
	s := summarize(api.Status{}, nil, progress, api.Configuration{})
	require.Equal(t, "v9", s.Application)
	require.Equal(t, rollout.ModeFailed, s.ApplicationState)
	require.Equal(t, progress.Conditions, s.Conditions)
}
