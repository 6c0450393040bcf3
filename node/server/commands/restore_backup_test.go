package commands

import (
	"context"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// quorumLedger is a [Ledger] that can only commit and report its quorum.
type quorumLedger struct {
	Ledger

	fake *sitetest.Ledger
}

func (l quorumLedger) Status() ledger.Status { return l.fake.Status() }

func (l quorumLedger) Propose(ctx context.Context, txn decisions.Txn) (uint64, error) {
	return l.fake.Propose(ctx, txn)
}

func TestSnapshotKey_CountsAsSavedOnceRead(t *testing.T) {
	const key = "AGE-SECRET-KEY-1GENUINE"
	master := controllertest.NewIdentity(t)
	l := sitetest.NewLedger(master.ID(),
		decisions.NewView(1, sitetest.Record(t, roles.KeySnapshotKey, 1, roles.SnapshotKey{Unsaved: true})))
	txn, err := member.AddSecret(
		l.View(), decisions.Txn{}, roles.SecretSnapshotKey, []byte(key), []peer.ID{master.ID()})
	require.NoError(t, err)
	_, err = l.Propose(t.Context(), txn)
	require.NoError(t, err)
	c := &Commands{
		Watch:  siteFunc(func() (*site.Snapshot, error) { return &site.Snapshot{View: l.View()}, nil }),
		Ledger: quorumLedger{fake: l}, Secrets: &member.Secrets{Identity: master},
	}
	for _, l.NoQuorum = range []bool{true, false} {
		resp, err := c.SnapshotKey(t.Context(), nil)
		require.NoError(t, err)
		require.Equal(t, key, resp.Key)
		record, _, err := roles.Read[roles.SnapshotKey](l.View(), roles.KeySnapshotKey)
		require.NoError(t, err)
		require.Equal(t, l.NoQuorum, record.Value.Unsaved)
	}
}

// recoverable is a [Recoverer] whose plans have no blockers.
type recoverable struct{}

func (recoverable) RecoverFrom(context.Context, api.RecoveryRequest, *recovery.Backup) (api.RecoveryPlan, error) {
	return api.RecoveryPlan{}, nil
}

func TestRestoreFromBackup_LetsOnlyRootDiscardNewerLedgerEntries(t *testing.T) {
	c := &Commands{Agent: new(controllertest.Agent), Distro: fakeDistro{}, Recoverer: recoverable{}}
	backup := &heldBackup{site: &site.Snapshot{Self: sitetest.B}, snapshot: snapshot.Snapshot{Kind: snapshot.Etcd}}
	admin := api.WithCaller(t.Context(), &api.Caller{Key: "laptop"})
	_, err := c.restoreFromBackup(admin, backup, api.RestoreRequest{})
	require.NoError(t, err)
	_, err = c.restoreFromBackup(admin, backup, api.RestoreRequest{LoseNewer: true})
	require.ErrorIs(t, err, api.ErrRefused)
	_, err = c.restoreFromBackup(t.Context(), backup, api.RestoreRequest{LoseNewer: true})
	require.NoError(t, err)
}
