package client

import (
	"net/http"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/token"
)

// startTokenHolder starts the only master of a site.
func startTokenHolder(t *testing.T, secret token.Token) api.SiteMember {
	var self atomic.Pointer[api.SiteMember]
	master := serve(t, func(r *http.Request) any {
		summary, file := masterSummary(testSite().Generation, true), testSite()
		summary.Proof = secret.ProveSite(self.Load().ID, summary.Site)
		file.Members = []api.SiteMember{*self.Load()}
		return statusOf(r, summary, file)
	})
	master.Master = true
	self.Store(&master)
	return master
}

func TestDiscover_NeedsProofOfTokenAndNoRival(t *testing.T) {
	t.Parallel()
	own, err := token.Generate(token.Options{})
	require.NoError(t, err)
	other, err := token.Generate(token.Options{})
	require.NoError(t, err)
	master, impostor, otherSite := startTokenHolder(t, own), startTokenHolder(t, own), startTokenHolder(t, other)
	cfg := Config{Dir: t.TempDir()}
	site := api.Site{Version: api.SiteVersion, Name: "home", Key: string(own.SiteKey())}
	discover := func(addresses ...[]string) Contact {
		contact, err := cfg.Discover(t.Context(), site, slices.Concat(addresses...))
		require.NoError(t, err)
		return contact
	}

	require.ErrorIs(t, cfg.Pin(t.Context(), discover(otherSite.Addresses)), api.ErrNoAgent)
	require.ErrorIs(t, cfg.Pin(t.Context(), discover(master.Addresses, impostor.Addresses)), ErrConflict)
	require.Empty(t, cfg.Sites())

	contact := discover(master.Addresses, otherSite.Addresses)
	require.Len(t, contact.Claims[0].Members(), 1, "a master cannot hide a member by omitting it from its nodes")
	require.NoError(t, cfg.Pin(t.Context(), contact))
	site, err = cfg.WithPins(site, false)
	require.NoError(t, err)
	require.Equal(t, []api.SiteMember{master}, site.Members)
	require.ErrorIs(t, cfg.Pin(t.Context(), discover(impostor.Addresses)), ErrConflict, "the pinned master is always asked")

	_, err = cfg.WithPins(api.Site{Name: "home", Key: string(other.SiteKey())}, false)
	require.ErrorIs(t, err, ErrNameTaken)
}
