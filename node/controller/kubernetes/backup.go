package kubernetes

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/sqlite"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/roles"
)

// DatastoreBackup backs up the datastore of a site's only master to another node on its LAN. The master encrypts and
// sends a backup every few minutes. Both keep the last few, and one a day.
type DatastoreBackup struct {
	controller.Env

	Site      controller.SnapshotSource
	Snapshots snapshot.Store
	K3s       K3s
	Cluster   interface {
		// SaveEtcd writes a snapshot of etcd.
		SaveEtcd(ctx context.Context, w io.Writer) error
		// WriteCount returns the number of writes since the API server started.
		WriteCount(ctx context.Context) (uint64, error)
	}
	Secrets *member.Secrets
	Mesh    interface {
		Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error)
	}
	Network interface {
		// IsLocal reports whether an address is on one of this machine's LANs. Other routes may be metered.
		IsLocal(netip.Addr) bool
	}

	lastCheck  time.Time // when this master last checked for changes
	writes     uint64    // the write count before the newest backup
	newest     snapshot.Snapshot
	replicated bool         // the newest backup is also on another machine
	storeNode  roles.NodeID // the node that received the last backup
	// lastAttempt is when replication of the newest backup was last attempted.
	lastAttempt time.Time
	// corruption is the damage that the last backup found, although K3s serves.
	corruption error
	// stored locates the newest replicated backup, which distinguishes that node from those with older backups.
	stored site.BackupFacts

	receiving sync.Mutex // one transfer at a time
}

// BackupProtocol transfers an encrypted backup from the master to the node that stores it. The master sends the
// snapshot's metadata and bytes, and the receiver responds with a backupAck.
const BackupProtocol protocol.ID = "/muster/snapshot/1"

type backupAck struct{}

const (
	// backupInterval limits the changes that are lost with a disk.
	backupInterval = 5 * time.Minute
	// backupStaleAfter is how far the replicated backup may lag behind the newest local backup before a warning is
	// reported.
	backupStaleAfter = 3 * backupInterval
	// replicateRetryInterval is the delay before a retry, if no node accepted the backup.
	replicateRetryInterval = time.Minute
	// backupTransferTimeout limits one transfer on a LAN.
	backupTransferTimeout = 10 * time.Minute
	// maxBackupSize exceeds the size of an encrypted backup of the largest database that etcd allows, 8 GB.
	maxBackupSize        = 8 << 30
	maxBackupMessageSize = 4 << 10 // bytes
)

// Reconcile implements [controller.Reconciler].
func (b *DatastoreBackup) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	now := b.K3s.State()
	isOnlyMaster := s.IsMaster() && site.NeedsDatastoreBackup(s.State, s.Health(time.Now()))
	servesSiteCluster := now.Serving && now.CAHash != "" && now.CAHash == s.State.CAHash()
	if !isOnlyMaster || !servesSiteCluster || s.State.Restore.InProgress() {
		b.corruption = nil
		return controller.Result{}, nil
	}
	if time.Since(b.lastCheck) >= backupInterval {
		key, err := b.Secrets.SnapshotKey(s.View)
		if err != nil || key == "" {
			return controller.Result{}, err // the coordinator will create or replace it soon
		}
		b.corruption = nil
		switch err := b.create(ctx, s, now, key); {
		case errors.Is(err, sqlite.ErrMalformed):
			b.corruption = sqlite.ErrMalformed
		case err != nil:
			return controller.Result{}, fmt.Errorf("back up the datastore: %w", err)
		}
		b.lastCheck = time.Now()
	}
	if _, alive := s.LiveFacts(b.storeNode); !alive {
		b.replicated = false // it may return with another disk
	}
	to := b.storeCandidates(s)
	unreplicated := b.newest.Name != "" && !b.replicated
	if unreplicated && len(to) > 0 && time.Since(b.lastAttempt) >= replicateRetryInterval {
		b.replicate(ctx, to)
		b.lastAttempt = time.Now()
	}
	stored := b.stored
	result := controller.Result{Conditions: b.warnings(s), Facts: func(f *site.Facts) { f.Kubernetes.Backup = stored }}
	if b.corruption != nil {
		result.Conditions = corruptionCondition(s, b.corruption).List()
	}
	return result, nil
}

// warnings returns a condition if the node that stores the backups has only an old one and does not accept newer ones.
func (b *DatastoreBackup) warnings(s *site.Snapshot) condition.List {
	_, alive := s.LiveFacts(b.storeNode)
	stale := !b.stored.CreatedAt.IsZero() && b.newest.Taken.Sub(b.stored.CreatedAt) >= backupStaleAfter
	if b.replicated || !alive || !stale {
		return nil
	}
	return condition.BackupStale.New("store", b.storeNode, "time", b.stored.CreatedAt.Local().Format(time.DateTime)).List()
}

// create takes a backup, unless the only changes since the last one are components' own status updates.
func (b *DatastoreBackup) create(ctx context.Context, s *site.Snapshot, now k3s.State, key string) error {
	writes, err := b.Cluster.WriteCount(ctx) // before the backup, so that concurrent changes trigger the next one
	if err != nil || (writes == b.writes && b.newest.Name != "") {
		return err
	}
	snap := snapshot.Snapshot{
		Cluster: now.CAHash, K3s: now.Version, Reason: "backup of " + b.NodeName(s.Self) + "'s datastore",
	}
	snap, err = b.Snapshots.Seal(ctx, snap, key, func(w io.Writer) error { return b.Cluster.SaveEtcd(ctx, w) })
	if err != nil {
		return err
	}
	b.Log.Debug("created an encrypted datastore backup", "snapshot", snap.Name, "bytes", snap.Size)
	b.newest, b.writes, b.replicated, b.lastAttempt = snap, writes, false, time.Time{}
	return nil
}

// replicate sends the newest backup to one of the candidates. If none is reachable on the LAN, it exists only on this
// master's disk.
func (b *DatastoreBackup) replicate(ctx context.Context, candidates []roles.NodeID) {
	for _, id := range candidates {
		to, err := site.PeerOf(id)
		if err == nil {
			err = b.send(ctx, to)
		}
		if err != nil {
			b.Log.Debug("cannot send the datastore backup to peer", "peer", id, "error", err)
			continue
		}
		if id != b.storeNode {
			b.Event("snapshot", b.NodeName(id)+" stores backups of this master's datastore", "it is on the same LAN")
		}
		b.replicated, b.storeNode = true, id
		b.stored = site.BackupFacts{CreatedAt: b.newest.Taken, Node: id}
		return
	}
}

// storeCandidates returns the nodes that can store a backup, starting with the current one.
func (b *DatastoreBackup) storeCandidates(s *site.Snapshot) (all []roles.NodeID) {
	for _, m := range s.State.ActiveMembers() {
		if f, alive := s.LiveFacts(m.ID); alive && m.ID != s.Self && slices.ContainsFunc(f.Addresses(), b.Network.IsLocal) {
			all = append(all, m.ID)
		}
	}
	slices.Sort(all)
	if i := slices.Index(all, b.storeNode); i > 0 {
		all[0], all[i] = all[i], all[0]
	}
	return all
}

var errNotOnLAN = errors.New("the peer is not on this node's LAN")

func (b *DatastoreBackup) send(ctx context.Context, to peer.ID) (err error) {
	ctx, cancel := context.WithTimeout(ctx, backupTransferTimeout)
	defer cancel()
	s, err := b.Mesh.Open(ctx, to, BackupProtocol)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })() // unblocks pending I/O
	defer func() {
		if err != nil {
			_ = s.Reset() // err describes the failure
			return
		}
		_ = s.Close() // the receiver has acknowledged the backup
	}()
	if !b.Network.IsLocal(address.IP(s.Conn().RemoteMultiaddr())) {
		return errNotOnLAN // another LAN uses the same addresses
	}
	file, err := b.Snapshots.OpenSealed(b.newest)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := wire.WriteMessage(s, b.newest); err != nil {
		return err
	}
	if _, err := io.Copy(s, file); err != nil {
		return err
	}
	return wire.ReadMessage(bufio.NewReader(s), maxBackupMessageSize, &backupAck{})
}

// HandleStream receives a backup from the site's only master.
func (b *DatastoreBackup) HandleStream(s network.Stream) {
	from := site.NodeID(s.Conn().RemotePeer())
	err := s.SetDeadline(time.Now().Add(backupTransferTimeout))
	if err == nil {
		err = b.receive(from, bufio.NewReader(s))
	}
	if err != nil {
		b.Log.Warn("cannot store a peer's datastore backup", "peer", from, "error", err)
		_ = s.Reset() // otherwise the master would send until its timeout, and try no other node
		return
	}
	if err := errors.Join(wire.WriteMessage(s, backupAck{}), s.Close()); err != nil {
		_ = s.Reset() // the master will resend it
	}
}

func (b *DatastoreBackup) receive(from roles.NodeID, r *bufio.Reader) error {
	now, err := b.Site.Snapshot()
	if err != nil {
		return err
	}
	if !site.NeedsDatastoreBackup(now.State, now.Health(time.Now())) || !now.State.Roles[from].IsMaster() {
		return errors.New("backups are accepted only from a site's only master")
	}
	var snap snapshot.Snapshot
	if err := wire.ReadMessage(r, maxBackupMessageSize, &snap); err != nil {
		return err
	}
	if snap.Size <= 0 || snap.Size > maxBackupSize {
		return fmt.Errorf("invalid backup size of %d bytes", snap.Size)
	}
	if !b.receiving.TryLock() {
		return errors.New("another backup is in progress")
	}
	defer b.receiving.Unlock()
	_, err = b.Snapshots.Receive(snap, r)
	return err
}
