package client

import (
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestConnection_ReachesUnpinnedMemberWithoutSecrets(t *testing.T) {
	for name, c := range map[string]struct{ inFleet, isRevoked, isOfOtherSite, hasNamesake, isReachable bool }{
		"a new member":             {isReachable: true},
		"with a lost node's name":  {hasNamesake: true, isReachable: true},
		"in a fleet":               {inFleet: true},
		"revoked":                  {isRevoked: true},
		"a member of another site": {isOfOtherSite: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var changes atomic.Int32
			var self atomic.Pointer[api.SiteMember]
			joined := serve(t, func(r *http.Request) any {
				if r.Method != http.MethodGet {
					changes.Add(1)
				}
				file := testSite()
				file.Members = []api.SiteMember{*self.Load()}
				if c.isOfOtherSite {
					file.ID = "0ther"
				}
				return statusOf(r, masterSummary(0, true), file)
			})
			joined.Hostname = "new"
			joined.Master = true
			self.Store(&joined)
			site := testSite()
			site.Members = []api.SiteMember{joined}
			site.Members = []api.SiteMember{startMaster(t, masterSummary(0, true), site)}
			if c.isRevoked {
				site.Revoked = []string{joined.ID}
			}
			if c.hasNamesake {
				site.Members = append(site.Members, api.SiteMember{ID: kiosk2, Hostname: "new"})
			}
			cfg := Config{Dir: t.TempDir()}
			require.NoError(t, cfg.SaveSite(site))
			if c.inFleet {
				makeFleet(t, cfg)
			}
			pool := cfg.ClientPool("berlin")
			defer pool.Close()

			_, err := api.Call(t.Context(), pool.Client("new"), api.ChangeConfig, api.ConfigurationRequest{Text: "secret"})
			require.Equal(t, c.isReachable, errors.Is(err, errUnpinned), err)
			require.Zero(t, changes.Load())
			_, err = api.Call(t.Context(), pool.Client("new"), api.Reboot, api.RebootRequest{})
			require.Equal(t, c.isReachable, err == nil, err)
			_, err = api.Call(t.Context(), pool.Client("new"), api.ShutDown, api.ShutdownRequest{})
			require.Equal(t, c.isReachable, err == nil, err)
			require.Equal(t, site.Members, savedMembers(t, cfg))
		})
	}
}

func TestConnection_FollowsRenamedNodes(t *testing.T) {
	var live atomic.Pointer[api.Site]
	site := testSite()
	site.Members = nil
	for _, name := range []string{"a", "b"} {
		m := serve(t, func(r *http.Request) any { return statusOf(r, masterSummary(0, true), *live.Load()) })
		m.Hostname = name
		m.Master = true
		site.Members = append(site.Members, m)
	}
	cfg := Config{Dir: t.TempDir()}
	require.NoError(t, cfg.SaveSite(site))
	site.Members[0].Hostname = "b"
	site.Members[1].Hostname = "c"
	live.Store(&site)

	for name, id := range map[string]string{"a": "", "b": site.Members[0].ID, "c": site.Members[1].ID} {
		c := cfg.Connection("berlin", name)
		err := c.CheckConflict(t.Context())
		require.Equal(t, id != "", err == nil, err)
		require.Equal(t, id, c.current.String())
		require.NoError(t, c.Close())
	}

	makeFleet(t, cfg) // its pins decide, but a reset must not reach the machine that used to have the name
	c := cfg.Connection("berlin", "b")
	defer c.Close()
	require.ErrorContains(t, c.CheckConflict(t.Context()), "muster fleet accept berlin")
	require.Empty(t, c.current)
}

func makeFleet(t *testing.T, cfg Config) {
	t.Helper()
	require.NoError(t, cfg.WriteFile(InventoryFile, []byte("name\nberlin\n"), 0o600))
}

func TestUnpinnedWarning_NamesMasterAndPinsNothing(t *testing.T) {
	t.Parallel()
	for _, isMaster := range []bool{true, false} {
		site := testSite()
		site.Members = []api.SiteMember{{ID: kiosk2, Hostname: "new", Master: isMaster}}
		site.Members = []api.SiteMember{startMaster(t, masterSummary(0, true), site)}
		cfg := Config{Dir: t.TempDir()}
		require.NoError(t, cfg.SaveSite(site))
		pool := cfg.ClientPool("berlin")
		defer pool.Close()
		require.Empty(t, pool.UnpinnedWarning())

		_, err := api.Call(t.Context(), pool.Client(""), api.GetSummary, nil)
		require.NoError(t, err)
		warning := pool.UnpinnedWarning()
		require.Equal(t, isMaster, strings.Contains(warning, "(new). Run `muster --site berlin login`"), warning)
		saved, err := cfg.Site("berlin")
		require.NoError(t, err)
		require.Len(t, saved.Members, 1)
	}
}
