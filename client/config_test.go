package client

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

const (
	kiosk1 = "12D3KooWGzh1c4XDGNWQ1QC8NRMQHQk7tHkPhjYNDsqYtfKZ9zpq"
	kiosk2 = "12D3KooWHFrmLWTTDD4NodngtRMEVYgxrsDMp4F9iSwYntZ9WjHa"
)

func testSite() api.Site {
	return api.Site{Version: api.SiteVersion, ID: "5a17e", Name: "berlin", Members: []api.SiteMember{
		{ID: kiosk2, Hostname: "kiosk-2", Addresses: []string{"192.0.2.2:4847"}},
		{ID: kiosk1, Hostname: "kiosk-1", Master: true, Addresses: []string{"192.0.2.1:4847", "berlin.example:4847"}},
	}}
}

func TestClientConfig_PersistsKeyAndSites(t *testing.T) {
	cfg := Config{Dir: filepath.Join(t.TempDir(), "muster")}
	require.Empty(t, cfg.Sites())
	key, err := cfg.Key()
	require.NoError(t, err)
	again, err := cfg.Key()
	require.NoError(t, err)
	require.Equal(t, key.ID(), again.ID())

	require.NoError(t, cfg.SaveSite(testSite()))
	kept, err := cfg.Site("berlin")
	require.NoError(t, err)
	require.Equal(t, testSite(), kept)
	require.Equal(t, []string{"berlin"}, cfg.Sites())
	for _, name := range []string{KeyFile, "sites/pins/berlin.json"} {
		info, err := os.Stat(filepath.Join(cfg.Dir, name))
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode(), name)
	}
	for _, name := range []string{"hamburg", "", "../berlin", "*"} {
		_, err := cfg.Site(name)
		require.ErrorIs(t, err, ErrNoSite, name)
	}
}

func TestMergeSite_UpdatesAddressesAndKeepsDNSNames(t *testing.T) {
	latest := testSite()
	latest.Name, latest.ID = "site-5a17e", "5a17e"
	latest.Members = []api.SiteMember{
		{ID: kiosk1, Hostname: "kiosk-1", Master: true, Addresses: []string{"192.0.2.9:4847"}},
		{ID: "new", Hostname: "kiosk-3", Addresses: []string{"192.0.2.3:4847"}},
	}
	renewed := mergeSite(testSite(), latest)
	require.Equal(t, "berlin", renewed.Name)
	require.Equal(t, []string{"192.0.2.9:4847", "berlin.example:4847"}, renewed.Members[0].Addresses)
	require.Equal(t, []string{"192.0.2.3:4847"}, renewed.Members[1].Addresses)
	require.Equal(t, renewed, mergeSite(renewed, latest), "once")

	latest.Members[0].Addresses = nil
	require.Equal(t, testSite().Members[1].Addresses, mergeSite(testSite(), latest).Members[0].Addresses, "a member without addresses keeps its old ones")
}

func TestWithRelays_AddsAddressesThroughOtherNodes(t *testing.T) {
	site := testSite()
	site.Members = append(site.Members, api.SiteMember{ID: "no ID"})
	nodes := nodesOf(site)
	require.Len(t, nodes, 2)
	require.Equal(t, "kiosk-1", nodes[0].Hostname, "masters come first")
	var pool []string
	for _, addr := range nodes[1].withRelays(nodes).addrs {
		pool = append(pool, addr.String())
	}
	require.Equal(t, []string{
		"/ip4/192.0.2.2/udp/4847/quic-v1", "/ip4/192.0.2.2/tcp/4847",
		"/ip4/192.0.2.1/udp/4847/quic-v1/p2p/" + kiosk1 + "/p2p-circuit", "/ip4/192.0.2.1/tcp/4847/p2p/" + kiosk1 + "/p2p-circuit",
		"/dns/berlin.example/udp/4847/quic-v1/p2p/" + kiosk1 + "/p2p-circuit", "/dns/berlin.example/tcp/4847/p2p/" + kiosk1 + "/p2p-circuit",
	}, pool)
	require.Len(t, nodes[1].addrs, 2)
}

func TestConnection_ReportsUnknownSiteOrNode(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	makeFleet(t, cfg) // otherwise a master would be asked
	for _, c := range []struct{ site, node, why string }{
		{"hamburg", "", "`muster fleet add`"},
		{"berlin", "kiosk-9", "unknown node \"kiosk-9\"; the site has kiosk-1 (192.0.2.1:4847) and kiosk-2"},
	} {
		require.NoError(t, cfg.SaveSite(testSite()))
		connection := cfg.Connection(c.site, c.node)
		_, err := api.Call(t.Context(), connection.Client(), api.GetStatus, nil)
		var exit *api.ExitError
		require.ErrorAs(t, err, &exit)
		require.Equal(t, api.ExitUsage, exit.Code)
		require.ErrorContains(t, err, c.why)
		require.NoError(t, connection.Close())

		pool := cfg.ClientPool(c.site)
		for range 2 {
			_, err = api.Call(t.Context(), pool.Client(c.node), api.GetStatus, nil)
			require.ErrorContains(t, err, c.why)
		}
		pool.Close()
	}
}

func TestMergeSite_LeavesFileAloneIfNoAddressIsNew(t *testing.T) {
	old, latest := testSite(), testSite()
	old.Members[0].Addresses = []string{"192.0.2.2:4847", "[2001:db8::2]:4847", "10.0.0.2:4847"}
	latest.Members[0].Addresses = []string{"10.0.0.2:4847", "192.0.2.2:4847"}
	require.Equal(t, old, mergeSite(old, latest))
}

func TestPin_IgnoresClaimsOnAnotherSite(t *testing.T) {
	cfg := Config{Dir: filepath.Join(t.TempDir(), "[fleet]")}
	victim := testSite()
	victim.Key = "berlin-key"
	liar := api.Site{
		Version: api.SiteVersion, ID: "1ia2", Name: "hamburg", Key: "hamburg-key",
		Members: []api.SiteMember{{ID: "liar", Master: true}},
	}
	require.NoError(t, errors.Join(cfg.SaveSite(victim), cfg.SaveSite(liar)))
	require.NoError(t, os.WriteFile(filepath.Join(cfg.SitesDir(), "renovate.json"), nil, 0o600))
	require.Equal(t, []string{"berlin", "hamburg"}, cfg.Sites())

	lie := victim
	lie.ID, lie.Members = liar.ID, slices.Concat(liar.Members, victim.Members)
	require.NoError(t, cfg.pin(liar, lie, "liar"))
	require.Error(t, cfg.RecordKey("hamburg", "berlin-key"))
	lie.Members = nil
	err := cfg.pin(liar, lie, "liar")
	require.Error(t, err, "an invalid file would stop every command on the fleet")
	saved, err := cfg.Site("hamburg")
	require.NoError(t, err)
	require.Equal(t, liar, saved)

	alias := victim
	alias.Name, alias.Members = "alias", victim.Members[1:]
	require.NoError(t, cfg.pin(alias, victim, kiosk1))
	alias, err = cfg.Site("alias")
	require.NoError(t, err)
	require.Equal(t, victim.Members, alias.Members)
}

func TestPin_TakesNoRelayAndNoRevocationFromSite(t *testing.T) {
	cfg, reported := Config{Dir: t.TempDir()}, testSite()
	require.NoError(t, cfg.SaveSite(testSite()))
	want, err := cfg.Unpin("berlin", kiosk2)
	require.NoError(t, err)
	reported.Revoked = []string{kiosk1}
	require.NoError(t, cfg.ImportSite(reported, true))
	require.Equal(t, want.Members, savedMembers(t, cfg))

	reported.Relays = []string{"relay1-thief@thief.example:443"}
	require.NoError(t, cfg.pin(want, reported, kiosk1))
	saved, err := cfg.Site("berlin")
	require.NoError(t, err)
	require.Equal(t, want, saved)
}

func TestAddHints_ChangesNoPin(t *testing.T) {
	site, want := testSite(), testSite()
	addHints(&site, answer{node: node{SiteMember: api.SiteMember{ID: kiosk2}}, file: api.Site{
		Key: "thief", Relays: []string{"thief"}, Revoked: []string{kiosk1},
		Members: []api.SiteMember{
			{ID: "accomplice", Master: true},
			{ID: kiosk1, Hostname: "kiosk-2", Addresses: []string{"thief.example:1", "198.51.100.1:1"}},
			{ID: kiosk2, Hostname: "kiosk-1", Addresses: []string{"198.51.100.2:1"}, Master: true},
		},
	}})
	want.Members[0].Master = true
	want.Members[0].Addresses = []string{"198.51.100.2:1"}
	want.Members[1].Addresses = append(want.Members[1].Addresses, "198.51.100.1:1")
	require.Equal(t, want, site)
}

func TestWriteFile_RefusesWhatCouldNotBeRead(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	require.NoError(t, cfg.WriteFile("a", make([]byte, MaxFileSize), 0o600))
	require.Error(t, cfg.WriteFile("a", make([]byte, MaxFileSize+1), 0o600))
	_, err := cfg.ReadFile("a")
	require.NoError(t, err)
}
