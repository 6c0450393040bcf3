package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestNobodyGetsATurnOnceTheClusterGoesBackToASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t)
		time.Sleep(site.SeenFor)
		b.wish = rollout.Wish{Kind: rollout.ForRestart}
		b.says(func(*site.Facts) {})
		seen := b.now()
		restore := sitetest.Record(t, roles.KeyRestore, 0, roles.Restore{N: 1, On: seen.Self, Step: roles.RestoreBegun})
		_, err := b.ledger.Propose(t.Context(), decisions.Txn{}.If(roles.KeyRestore, 0).Set(roles.KeyRestore, restore.Value))
		require.NoError(t, err)

		_, err = b.rollout.Run(t.Context(), seen)
		require.NoError(t, err)
		require.Empty(t, b.now().Target.Leases)
		require.Zero(t, b.decide())
	})
}
