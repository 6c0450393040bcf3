package kubernetes

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// fakeDatastore is an etcd with an API server that counts writes.
type fakeDatastore struct {
	text   string
	writes uint64
}

func (c *fakeDatastore) WriteCount(context.Context) (uint64, error) { return c.writes, nil }

func (c *fakeDatastore) SaveEtcd(_ context.Context, w io.Writer) error {
	text := append([]byte(c.text), make([]byte, 4096-len(c.text))...)
	sum := sha256.Sum256(text)
	_, err := w.Write(append(text, sum[:]...))
	return err
}

// newSoleMasterBackup returns the backup controller of a site's only master, its datastore and its snapshot.
func newSoleMasterBackup(t *testing.T, self *identity.Identity) (*DatastoreBackup, *fakeDatastore, *site.Snapshot) {
	t.Helper()
	root := t.TempDir()
	db := filepath.Join(root, "var/lib/rancher/k3s/server/db/etcd/member/snap/db")
	require.NoError(t, os.MkdirAll(filepath.Dir(db), 0o700))
	require.NoError(t, os.WriteFile(db, make([]byte, 4096), 0o600))
	id := site.NodeID(self.ID())
	now := &site.Snapshot{Self: id, View: decisions.NewView(1), State: roles.State{
		Policy: roles.DefaultPolicy(), Epoch: &roles.Epoch{N: 1, Init: id, CAHash: "c0ffee"},
		Members: []roles.Member{{ID: id}, {ID: sitetest.B}},
		Roles:   map[roles.NodeID]roles.Role{id: roles.Master, sitetest.B: roles.Worker},
	}}
	now.State.Policy.Kubernetes = true
	cluster := &fakeDatastore{text: "pods", writes: 7}
	l := sitetest.NewLedger(self.ID(), now.View)
	siteSecrets := &member.Secrets{Env: controllertest.Env(l), Identity: self}
	c := &DatastoreBackup{
		Env: controllertest.Env(l), Site: fixedSite{now}, Snapshots: snapshot.Store{Root: root}, K3s: servingK3s{},
		Cluster: cluster, Secrets: siteSecrets, Network: noLAN{},
	}
	_, err := c.Reconcile(t.Context(), now)
	require.NoError(t, err)
	require.Empty(t, c.newest.Name, "there is no key yet")
	coordinating := *now
	coordinating.LeaderSince = time.Unix(1, 0)
	_, err = siteSecrets.Reconcile(t.Context(), &coordinating)
	require.NoError(t, err)
	now.View = l.View()
	return c, cluster, now
}

type fixedSite struct{ snapshot *site.Snapshot }

func (s fixedSite) Snapshot() (*site.Snapshot, error) { return s.snapshot, nil }

type noLAN struct{}

func (noLAN) IsLocal(netip.Addr) bool { return false }

type servingK3s struct{}

func (servingK3s) State() k3s.State {
	return k3s.State{Serving: true, CAHash: "c0ffee", Version: "v1.36.3+k3s1"}
}

func TestDatastoreBackup_BacksUpOnlyMasterAfterChanges(t *testing.T) {
	self := controllertest.NewIdentity(t)
	c, cluster, now := newSoleMasterBackup(t, self)
	copies := func() int {
		c.lastCheck = time.Time{} // five minutes later
		_, err := c.Reconcile(t.Context(), now)
		require.NoError(t, err)
		all, err := c.Snapshots.List()
		require.NoError(t, err)
		return len(all)
	}
	require.Equal(t, 1, copies())
	require.Equal(t, 1, copies(), "leases alone were renewed")
	cluster.writes++
	require.Equal(t, 2, copies())
	c.replicated, c.storeNode = true, sitetest.B
	require.Equal(t, 2, copies())
	require.False(t, c.replicated, "who kept it is away, and may come back with an empty disk")

	cluster.writes++
	now.State.Roles[sitetest.B] = roles.MasterHA
	require.Equal(t, 2, copies(), "another master has all that is written")
	now.State.RoleGenerations = map[roles.NodeID]roles.RoleGeneration{sitetest.B: {N: 1}}
	require.Equal(t, 3, copies(), "that one has yet to join")
	cluster.writes++
	now.State.Roles[sitetest.B] = roles.Worker
	now.State.Restore = &roles.Restore{N: 1, Step: roles.RestoreStarted}
	require.Equal(t, 3, copies())
}

// Every worker has a copy of the ledger, so a former admin must be assumed to have every version of it. Expiry and
// p2p.users write the same changes as `muster user`.
func TestDatastoreBackup_IsUnreadableForFormerAdmin(t *testing.T) {
	bob, carol := controllertest.NewIdentity(t), controllertest.NewIdentity(t)
	user := func(id *identity.Identity, level roles.AccessLevel) decisions.Op {
		e := sitetest.Record(t, roles.UserKey(site.NodeID(id.ID())), 0, roles.User{Level: level})
		return decisions.Op{Key: e.Key, Value: e.Value}
	}
	removal := decisions.Op{Key: roles.UserKey(site.NodeID(bob.ID())), Delete: true}
	for name, change := range map[string][]decisions.Op{
		"removed":  {removal},
		"demoted":  {user(bob, roles.LevelOperator)},
		"replaced": {removal, user(carol, roles.LevelAdmin)},
	} {
		t.Run(name, func(t *testing.T) {
			c, cluster, now := newSoleMasterBackup(t, controllertest.NewIdentity(t))
			now.LeaderSince = time.Unix(1, 0)
			l := c.Ledger.(*sitetest.Ledger)
			commit := func(ops ...decisions.Op) {
				_, err := l.Propose(t.Context(), decisions.Txn{Ops: ops})
				require.NoError(t, err)
				now.View = l.View()
			}
			reconcileSecrets := func() []condition.Code {
				result, err := c.Secrets.Reconcile(t.Context(), now)
				require.NoError(t, err)
				now.View = l.View()
				return result.Conditions.Codes()
			}
			backUp := func() string {
				c.lastCheck, cluster.writes = time.Time{}, cluster.writes+1
				_, err := c.Reconcile(t.Context(), now)
				require.NoError(t, err)
				return c.newest.Name
			}
			readableByBob := func() (all []string) {
				label := secrets.LabelOf(now.View, roles.SecretSnapshotKey)
				for _, sealed := range roles.All[secrets.Sealed](now.View, roles.PrefixSecret) {
					if text, err := sealed.Open(label, bob); !errors.Is(err, secrets.ErrNotRecipient) {
						require.NoError(t, err)
						all = append(all, string(text))
					}
				}
				return all
			}

			commit(user(bob, roles.LevelAdmin))
			reconcileSecrets()
			require.Empty(t, reconcileSecrets(), "a new admin does not change the key")
			require.Len(t, readableByBob(), 1)
			oldKey, before := readableByBob()[0], backUp()

			commit(change...)
			require.Equal(t, before, backUp(), "backups wait for the new key")
			reconcileSecrets()
			replacedAt := now.View.Index()
			require.Equal(t, []condition.Code{condition.SnapshotKeyUnsaved}, reconcileSecrets())
			require.Equal(t, replacedAt, now.View.Index(), "the key is replaced once")
			require.Empty(t, readableByBob())
			after := backUp()
			_, err := c.Snapshots.Unseal(after, oldKey)
			require.ErrorIs(t, err, archive.ErrWrongKey)

			newKey, err := c.Secrets.SnapshotKey(now.View)
			require.NoError(t, err)
			for _, name := range []string{before, after} {
				_, err := c.Snapshots.Unseal(name, newKey)
				require.NoError(t, err)
			}
		})
	}
}

func TestDatastoreBackup_WarnsAboutStaleReplica(t *testing.T) {
	now, taken := controllertest.NewSingleNodeSite(t).Snapshot(), time.Now()
	c := &DatastoreBackup{
		storeNode: now.Self, newest: snapshot.Snapshot{Taken: taken},
	}
	require.Empty(t, c.warnings(now), "nobody has had one")
	c.stored = site.BackupFacts{CreatedAt: taken.Add(-backupInterval)}
	require.Empty(t, c.warnings(now))
	c.stored = site.BackupFacts{CreatedAt: taken.Add(-backupStaleAfter)}
	require.Equal(t, []condition.Code{condition.BackupStale}, c.warnings(now).Codes())
	c.replicated = true
	require.Empty(t, c.warnings(now))
}

func TestDatastoreBackup_AcceptsBackupsOnlyFromMaster(t *testing.T) {
	self := controllertest.NewIdentity(t)
	master, _, now := newSoleMasterBackup(t, self)
	_, err := master.Reconcile(t.Context(), now)
	require.NoError(t, err)
	file, err := master.Snapshots.OpenSealed(master.newest)
	require.NoError(t, err)
	defer file.Close()
	text, err := io.ReadAll(file)
	require.NoError(t, err)

	worker := &DatastoreBackup{
		Snapshots: snapshot.Store{Root: t.TempDir()}, Site: fixedSite{now},
	}
	receive := func(from roles.NodeID, one snapshot.Snapshot) error {
		var sent bytes.Buffer
		require.NoError(t, wire.WriteMessage(&sent, one))
		sent.Write(text)
		return worker.receive(from, bufio.NewReader(&sent))
	}
	require.ErrorContains(t, receive(sitetest.B, master.newest), "only master")
	huge := master.newest
	huge.Size = maxBackupSize + 1
	require.Error(t, receive(now.Self, huge))
	require.NoError(t, receive(now.Self, master.newest))
	all, err := worker.Snapshots.List()
	require.NoError(t, err)
	require.Len(t, all, 1)

	key, err := master.Secrets.Open(now.View, roles.SecretSnapshotKey)
	require.NoError(t, err)
	opened, err := worker.Snapshots.Unseal(all[0].Name, key)
	require.NoError(t, err)
	require.Equal(t, "c0ffee", opened.Cluster)
	require.True(t, errors.Is(receive(now.Self, snapshot.Snapshot{Size: 1 << 20}), io.EOF), "half a copy is none")
}
