package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/identity"
)

func TestConnection_PrefersMasterWithQuorumInKnownGeneration(t *testing.T) {
	master := func(generation uint64, hasQuorum bool) api.Summary {
		return masterSummary(generation<<32, hasQuorum)
	}
	for name, c := range map[string]struct {
		better, worse api.Summary
		refreshes     bool
	}{
		"cut off or replaced":  {master(2, true), master(2, false), true},
		"demoted":              {master(2, true), api.Summary{Site: testSite().ID, Generation: 2 << 32, Quorum: true}, true},
		"stolen and recovered": {master(2, false), master(3, true), false},
		"superseded":           {master(2, false), master(1, true), false},
		"recovered":            {master(3, true), master(1, true), false},
	} {
		t.Run(name, func(t *testing.T) {
			known, latest := testSite(), testSite()
			known.Generation, known.Members, latest.MDNSLabel = 2<<32, nil, "refreshed"
			for _, summary := range []api.Summary{c.better, c.worse} {
				latest.Generation = summary.Generation
				known.Members = append(known.Members, startMaster(t, summary, latest))
			}
			for _, second := range known.Members {
				cfg := Config{Dir: t.TempDir()}
				require.NoError(t, cfg.SaveSite(known))
				connection := cfg.MasterConnection(known.Name)
				connection.lastFailed, _ = identity.Parse(second.ID)
				require.NoError(t, connection.connect(t.Context()))
				require.NoError(t, connection.Close())
				require.Equal(t, known.Members[0].ID, connection.current.String())
				kept, err := cfg.Site(known.Name)
				require.NoError(t, err)
				require.Equal(t, c.refreshes, kept.MDNSLabel == latest.MDNSLabel)
			}
		})
	}
}
