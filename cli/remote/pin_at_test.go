package remote

import (
	"net/http"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/token"
)

func TestPinAt_NeedsProofOfToken(t *testing.T) {
	own, err := token.Generate(token.Options{})
	require.NoError(t, err)
	other, err := token.Generate(token.Options{})
	require.NoError(t, err)
	var self atomic.Pointer[api.SiteMember]
	master := serve(t, func(r *http.Request) any {
		summary, file := masterSummary(testSite().Generation, true), testSite()
		summary.Proof = own.ProveSite(self.Load().ID, summary.Site)
		file.Members = []api.SiteMember{*self.Load()}
		return statusOf(r, summary, file)
	})
	master.Master = true
	self.Store(&master)
	cfg := Config{Dir: t.TempDir()}
	pin := func(expected token.Token) error {
		require.NoError(t, cfg.SaveSite(api.Site{Version: api.SiteVersion, Name: "vms", Key: string(expected.SiteKey())}))
		return cfg.PinAt(t.Context(), "vms", []netip.AddrPort{netip.MustParseAddrPort(master.Addresses[0])})
	}

	require.ErrorIs(t, pin(other), api.ErrNoAgent)
	require.NoError(t, pin(own))
	site, err := cfg.PinnedSite("vms")
	require.NoError(t, err)
	require.Equal(t, []api.SiteMember{master}, site.Members)
}
