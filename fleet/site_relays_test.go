package fleet

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestRecordRelays_AcceptsACloudConfigWithAToken(t *testing.T) {
	const relay = "relay1-c4yjerzf4etj2unqmetlrtv5ye@relay.example:8443"
	laptop := newLaptop(t)
	require.NoError(t, laptop.SaveSite(api.Site{
		Version: api.SiteVersion, Name: "shop", ID: "shop", Members: []api.SiteMember{{ID: "box"}},
	}))
	require.NoError(t, RecordRelays(laptop, "shop", "#cloud-config\np2p.network_token: x\np2p.relays: "+relay+"\n"))
	site, err := laptop.Site("shop")
	require.NoError(t, err)
	require.Equal(t, []string{relay}, site.Relays)
}
