package coordinator

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

func TestPromoteConfiguration_WaitsForLiveNodes(t *testing.T) {
	s := controllertest.NewSingleNodeSite(t)
	put := func(key string, record any) {
		_, err := s.Ledger.Propose(t.Context(), decisions.Txn{}.Set(key, sitetest.Record(t, key, 0, record).Value))
		require.NoError(t, err)
	}
	revision := roles.Revision{Number: 2, Digest: "ab"}
	put(roles.KeyConfiguration, roles.Configuration{Slots: map[string]roles.Revision{"a": revision}, Target: "a"})
	reconcile := func() roles.Configuration {
		_, err := PromoteConfiguration(t.Context(), controllertest.Env(s.Ledger), s.Snapshot())
		require.NoError(t, err)
		return s.Snapshot().Configuration
	}
	require.Empty(t, reconcile().LastGood)

	s.Publish(func(f *site.Facts) { f.Configuration.ID = revision.ID() })
	require.Equal(t, "a", reconcile().LastGood)
}
