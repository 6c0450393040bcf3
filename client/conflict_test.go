package client

import (
	"errors"
	"net/http"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
)

func TestFindClone_FindsCopyOfWorkerThatDoesNotRegister(t *testing.T) {
	site := testSite()
	master, worker := nodesOf(site)[0], nodesOf(site)[1]
	check := func(masterSource string, ready int) error {
		return findClone(site, []answer{
			{node: master, summary: api.Summary{Site: site.ID, IsMaster: true, Quorum: true, Nodes: 2, Ready: ready}},
			{node: worker, summary: api.Summary{Site: site.ID}},
		}, []relay.Machine{
			{ID: master.id, Source: netip.MustParseAddr(masterSource)},
			{ID: worker.id, Source: netip.MustParseAddr("192.0.2.2")},
		})
	}
	require.ErrorIs(t, check("192.0.2.1", 2), ErrConflict)
	require.NoError(t, check("192.0.2.1", 1), "the worker is only cut off")
	require.NoError(t, check("192.0.2.2", 2), "the worker is rejoining")
}

func TestFindSplit_ReportsMasterThatDisputesItsRemoval(t *testing.T) {
	a, b := api.SiteMember{ID: kiosk1, Master: true}, api.SiteMember{ID: kiosk2, Master: true}
	demoted := api.SiteMember{ID: b.ID}
	site := testSite()
	site.Members = []api.SiteMember{a, b}
	says := func(self api.SiteMember, hasQuorum bool, members ...api.SiteMember) answer {
		file := api.Site{ID: site.ID, Members: members}
		return answer{node: node{SiteMember: self}, summary: api.Summary{Quorum: hasQuorum}, file: file}
	}
	for name, c := range map[string]struct {
		first, second answer
		isConflict    bool
	}{
		"a thief has the witness's vote": {says(a, true, a), says(b, false, a, b), true},
		"neither has quorum":             {says(a, false, a), says(b, false, a, b), true},
		"two quorums":                    {says(a, true, a, demoted), says(b, true, a, b), true},
		"cut off":                        {says(a, true, a, b), says(b, false, a, b), false},
		"cut off and demoted":            {says(a, true, a, demoted), says(b, false, a, b), false},
		"knows of its removal":           {says(a, true, a), says(b, false, a), false},
		"has missed a join":              {says(a, false, a), says(b, true, a, b), false},
	} {
		require.Equal(t, c.isConflict, errors.Is(findSplit(site, []answer{c.first, c.second}), ErrConflict), name)
	}
}

func TestConnection_RefusesChangesOnlyInConflict(t *testing.T) {
	const pinned, sibling, newer = 1 << 32, 1<<32 | 1, 2 << 32
	for name, c := range map[string]struct {
		other      api.Summary
		isRevoked  bool
		isConflict bool
	}{
		"agreement":          {other: masterSummary(pinned, true)},
		"lost quorum":        {other: masterSummary(pinned, false)},
		"lag":                {other: masterSummary(0, true)},
		"demotion":           {other: api.Summary{Site: testSite().ID, Generation: pinned}},
		"damaged ledger":     {},
		"recovery":           {other: masterSummary(newer, true), isConflict: true},
		"rival recovery":     {other: masterSummary(sibling, false), isConflict: true},
		"other site":         {other: api.Summary{Site: "0ther"}, isConflict: true},
		"revoked, but alive": {other: masterSummary(pinned, true), isRevoked: true, isConflict: true},
	} {
		t.Run(name, func(t *testing.T) {
			other, site := startMaster(t, c.other, api.Site{}), testSite()
			site.Generation = pinned
			reported := site
			if c.isRevoked {
				reported.Revoked = []string{other.ID}
			}
			site.Members = []api.SiteMember{startMaster(t, masterSummary(pinned, true), reported), other}
			cfg, ctx := Config{Dir: t.TempDir()}, t.Context()
			require.NoError(t, cfg.SaveSite(site))
			_, err := cfg.Inspect(ctx, site, nil, time.Minute)
			guarded := []error{err}
			pool := cfg.ClientPool(site.Name)
			defer pool.Close()
			for _, node := range []string{"", site.Members[0].ID, other.ID} {
				client := pool.Client(node)
				_, preview := api.Call(ctx, client, api.ChangeConfig, api.ConfigurationRequest{DryRun: true})
				_, rotation := api.Call(ctx, client, api.RotateToken, nil)
				guarded = append(guarded, preview, rotation)
				_, status := api.Call(ctx, client, api.GetStatus, nil)
				_, removal := api.Call(ctx, client, api.RemoveUser, "ben")
				_, revocation := api.Call(ctx, client, api.Revoke, api.RevokeRequest{})
				_, ssh := api.Call(ctx, client, api.GetSSHHostKeys, nil)
				require.NoError(t, errors.Join(status, removal, revocation, ssh))
			}
			if !c.isConflict {
				require.NoError(t, errors.Join(guarded...))
				return
			}
			kubectl := cfg.MasterConnection(site.Name)
			defer kubectl.Close()
			_, err = kubectl.open(ctx, api.KubernetesProtocol)
			for _, err := range append(guarded, err) {
				require.ErrorIs(t, err, ErrConflict)
			}
		})
	}
}

func TestConnection_LeavesMasterThatWithdrawsItsClaim(t *testing.T) {
	for name, later := range map[string]api.Summary{"no quorum": masterSummary(0, false), "a worker": {Site: testSite().ID}} {
		var summaries atomic.Int32
		stolen := serve(t, func(r *http.Request) any {
			if r.URL.Path == "/v1/summary" && summaries.Add(1) == 1 {
				return masterSummary(0, true)
			}
			return statusOf(r, later, testSite())
		})
		var file atomic.Pointer[api.Site]
		genuine := serve(t, func(r *http.Request) any { return statusOf(r, masterSummary(0, true), *file.Load()) })
		genuine.Master = true
		file.Store(&api.Site{ID: testSite().ID, Members: []api.SiteMember{genuine, stolen}}) // it is demoted
		stolen.Master = true

		connection := configWithMembers(t, "", genuine, stolen).MasterConnection("berlin")
		connection.lastFailed, _ = identity.Parse(genuine.ID)
		require.ErrorIs(t, connection.CheckConflict(t.Context()), api.ErrNoAgent, name)
		require.Empty(t, connection.current, name)
		require.NoError(t, connection.Close())
	}
}

// The web UI and kubectl keep their connections.
func TestConnection_LeavesNodeThatAnotherCommandHasRevoked(t *testing.T) {
	cfg := configWithOneNode(t, true)
	connection := cfg.MasterConnection("berlin")
	defer connection.Close()
	require.NoError(t, connection.CheckConflict(t.Context()))
	_, err := cfg.Unpin("berlin", savedMembers(t, cfg)[0].ID)
	require.NoError(t, err)
	require.ErrorIs(t, connection.CheckConflict(t.Context()), api.ErrNoAgent)
}

func TestContact_FindsNewMemberOfSiteWithoutRelays(t *testing.T) {
	var reported atomic.Pointer[api.Site]
	master := serve(t, func(r *http.Request) any { return statusOf(r, masterSummary(0, true), *reported.Load()) })
	master.Master = true
	cfg := configWithMembers(t, "", master)
	site, err := cfg.Site("berlin")
	require.NoError(t, err)
	grown := testSite()
	grown.Members[1] = master
	reported.Store(&grown)
	require.NoError(t, cfg.Pin(t.Context(), cfg.Contact(t.Context(), site, nil)))
	require.Equal(t, grown.Members, savedMembers(t, cfg))
}

func TestFormerKeys_KeepFactoryKeyAndAreBounded(t *testing.T) {
	site := api.Site{Key: "factory"}
	for _, key := range []string{"a", "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "i"} {
		site.FormerKeys, site.Key = formerKeys(site, key), key
	}
	require.Equal(t, []string{"factory", "c", "d", "e", "f", "g", "h", "j"}, site.FormerKeys)
}
