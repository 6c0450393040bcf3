package commands

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

func TestWasMaster_IncludesFormerMasters(t *testing.T) {
	id, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	for name, c := range map[string]struct {
		key   string
		value any
		want  bool
	}{
		"a master": {
			roles.RoleKey(site.NodeID(id)), roles.RoleRecord{Role: roles.Master}, true,
		},
		"a worker": {
			roles.RoleKey(site.NodeID(id)), roles.RoleRecord{Role: roles.Worker}, false,
		},
		"a worker that was a master": {
			roles.RoleKey(site.NodeID(id)), roles.RoleRecord{Role: roles.Worker, RoleGeneration: 1}, true,
		},
		"a master that was removed": {
			roles.RemovedKey(site.NodeID(id)), roles.Removed{Role: roles.Master}, true,
		},
		"a worker that was removed": {
			roles.RemovedKey(site.NodeID(id)), roles.Removed{Role: roles.Worker}, false,
		},
		"a master that was replaced and then removed": {
			roles.RemovedKey(site.NodeID(id)), roles.Removed{Role: roles.Worker, RoleGeneration: 1}, true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, c.want, wasMaster(decisions.NewView(2, sitetest.Record(t, c.key, 2, c.value)), id))
		})
	}
}

func TestRevocation_RefusesToRemoveRequiredMaster(t *testing.T) {
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	other, err := site.PeerOf(sitetest.B)
	require.NoError(t, err)
	for reason, c := range map[string]struct {
		policy roles.Policy
		voters []peer.ID
		id     peer.ID
	}{
		"must be removed from the site":       {roles.Policy{Kubernetes: true, HA: true}, []peer.ID{self, other}, other},
		"cannot revoke itself":                {roles.Policy{}, []peer.ID{self, other}, self},
		"is the only master":                  {roles.Policy{}, []peer.ID{other}, other},
		"removed from the site first":         {roles.Policy{}, []peer.ID{self, other}, other},
		"requires 2 of 2 masters (online: 0)": {roles.Policy{}, []peer.ID{self, other, "third"}, other},
	} {
		s := &site.Snapshot{Self: site.NodeID(self), State: roles.State{Policy: c.policy}}
		err := checkRevokeMaster(s, c.voters, c.id, "kiosk-2")
		require.ErrorIs(t, err, api.ErrRefused)
		require.ErrorContains(t, err, reason)
	}
}

// If a revoked node kept its name, the planner would consider it free and the ledger taken. Every plan that assigns it
// to another machine with that hostname would then fail.
func TestRevocation_ConflictsWithConcurrentNameAssignment(t *testing.T) {
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	const thief = roles.NodeID(sitetest.B)
	l := sitetest.NewLedger(self, decisions.NewView(2, sitetest.Genesis(t),
		sitetest.Record(t, roles.MemberKey(thief), 2, roles.Member{ID: thief, Hostname: "kiosk"})))
	seen := l.View()
	txn, err := revokeNodeTxn(seen, thief, roles.Revoked{})
	require.NoError(t, err)
	name, err := roles.EncodeRecord(roles.Name{Name: "kiosk"})
	require.NoError(t, err)
	_, err = l.Propose(t.Context(), decisions.Txn{}.If(roles.NameKey(thief), 0).Set(roles.NameKey(thief), name))
	require.NoError(t, err)

	_, err = l.Propose(t.Context(), txn)
	require.ErrorIs(t, err, ledger.ErrConflict)
	txn, err = revokeNodeTxn(l.View(), thief, roles.Revoked{})
	require.NoError(t, err)
	_, err = l.Propose(t.Context(), txn)
	require.NoError(t, err)
	require.Zero(t, l.View().IndexOf(roles.NameKey(thief)))
}

func TestRevocation_CannotBeDefeatedByRewritingTheMemberRecord(t *testing.T) {
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	const attacker = roles.NodeID(sitetest.B)
	l := sitetest.NewLedger(self, sitetest.Site(t))
	txn, err := revokeNodeTxn(l.View(), attacker, roles.Revoked{})
	require.NoError(t, err)
	_, err = l.Propose(t.Context(), decisions.Txn{}.Set(roles.MemberKey(attacker), []byte(`{"hostname":"other"}`)))
	require.NoError(t, err)
	_, err = l.Propose(t.Context(), txn)
	require.NoError(t, err)
	require.Zero(t, l.View().IndexOf(roles.MemberKey(attacker)))
}
