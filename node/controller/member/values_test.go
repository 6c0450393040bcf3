package member

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

func TestValues_AreKeptForMastersWhileAPairUsesThem(t *testing.T) {
	l := sitetest.NewLedger("", decisions.NewView(1))
	s := &site.Snapshot{}
	commit := func(txn decisions.Txn) {
		_, err := l.Propose(t.Context(), txn)
		require.NoError(t, err)
		s.View = l.View()
	}
	setRole := func(k *Secrets, role roles.Role) {
		key := roles.RoleKey(site.NodeID(k.Identity.ID()))
		commit(decisions.Txn{}.Set(key, sitetest.Record(t, key, 0, roles.RoleRecord{Role: role}).Value))
	}
	apply := func(k *Secrets, text config.Secret) string {
		id, txn, err := k.PlanValues(s, decisions.Txn{}.Set(roles.KeySettings, []byte("{}")), "", config.ChartValues{"till": text})
		require.NoError(t, err)
		commit(txn)
		s.Settings.Values = id
		return id
	}
	master := &Secrets{Env: controllertest.Env(l), Identity: controllertest.NewIdentity(t)}
	worker := &Secrets{Env: controllertest.Env(l), Identity: controllertest.NewIdentity(t)}
	setRole(master, roles.Master)
	setRole(worker, roles.Worker)

	good := apply(master, "key: good")
	s.RolloutState.Application.Good.Values = good
	superseded := apply(master, "key: typo")
	require.Equal(t, good, apply(master, "key: good"))
	require.NoError(t, master.deleteUnusedValues(t.Context(), s))
	_, err := master.Values(l.View(), superseded)
	require.ErrorIs(t, err, ErrValuesLost)
	_, err = worker.Values(l.View(), good)
	require.ErrorIs(t, err, ErrValuesPending)

	t.Log("after a recovery on the worker, applying the file restores them")
	setRole(master, roles.Worker)
	setRole(worker, roles.Master)
	_, err = worker.Values(l.View(), good)
	require.ErrorIs(t, err, ErrValuesLost)
	require.Equal(t, good, apply(worker, "key: good"))
	values, err := worker.Values(l.View(), good)
	require.NoError(t, err)
	require.Equal(t, "key: good", values["till"].Reveal())
}
