package kubernetes

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/roles"
)

// Copies has the datastore of a site's only master survive the loss of its disk: the master seals a copy every few
// minutes, and hands it to another machine on its LAN. All of them keep the last few.
type Copies struct {
	Snapshots snapshot.Store
	Distro    interface{ State() k3s.State }
	Cluster   interface {
		// SaveEtcd writes a snapshot of etcd.
		SaveEtcd(ctx context.Context, w io.Writer) error
		// Writes counts what was changed since the API server began.
		Writes(ctx context.Context) (uint64, error)
	}
	Secrets *member.Secrets
	Mesh    interface {
		Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error)
	}
	// Near tells whether an address is on a LAN of this machine's. A line that is paid by the byte leads elsewhere.
	Near func(netip.Addr) bool
	// Now is the site as this node sees it.
	Now     func() (*site.Snapshot, error)
	Name    func(roles.NodeID) string
	Event   func(kind, what, reason string)
	Changed func()
	Log     *slog.Logger

	looked time.Time // when this master last asked whether anything has changed
	writes uint64    // what it heard before it took the newest copy
	newest snapshot.Snapshot
	handed bool         // the newest is on another machine, too
	keeper roles.NodeID // which took the last one
	// offered is when the newest was last offered to others.
	offered time.Time

	told      atomic.Pointer[site.BackupFacts]
	receiving sync.Mutex // one at a time
}

// CopyProtocol carries a sealed copy from the master to the machine that keeps it. The master sends what the snapshot is,
// and its bytes; the other one answers with a copyKept.
const CopyProtocol protocol.ID = "/muster/snapshot/1"

type copyKept struct{}

const (
	// copyEvery is how much of what people did a lost disk may cost.
	copyEvery = 5 * time.Minute
	// copyLate is how old a copy on another machine may be beside the newest one before people are told.
	copyLate = 3 * copyEvery
	// offerEvery is how often a copy is offered that nobody takes.
	offerEvery = time.Minute
	// copyTime is for one transfer, on a LAN.
	copyTime = 10 * time.Minute
	// maxCopy is more than a sealed copy has of the largest database that etcd allows, 8 GB.
	maxCopy        = 8 << 30
	maxCopyMessage = 4 << 10 // bytes
)

// Run takes the next copy, on the only master, and hands it on.
func (c *Copies) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	now := c.Distro.State()
	if !site.NeedsDatastoreBackup(s.State, s.Health(time.Now())) || !s.State.Roles[s.Self].IsMaster() || s.State.Restore.InProgress() ||
		!now.Serving || now.CAHash == "" || now.CAHash != s.State.CAHash() {
		return nil, nil
	}
	if time.Since(c.looked) >= copyEvery {
		key, err := c.Secrets.Open(s.View, roles.SecretSnapshotKey)
		if err != nil || key == "" {
			return nil, err // the coordinator makes it soon
		}
		if err := c.take(ctx, s, now, key); err != nil {
			return nil, fmt.Errorf("copy the cluster's datastore: %w", err)
		}
		c.looked = time.Now()
	}
	if _, there := s.LiveFacts(c.keeper); !there {
		c.handed = false // it may come back with another disk
	}
	to, unapproved := c.keepers(s)
	if len(to) == 0 && len(unapproved) > 0 {
		return []string{fmt.Sprintf("no other node keeps a backup of this master's datastore, because none is approved (%s). "+
			"If a machine is yours, run `muster node approve NODE`", roles.JoinNames(roles.SortedNames(unapproved, c.Name)))}, nil
	}
	if len(to) > 0 && c.newest.Name != "" && !c.handed && time.Since(c.offered) >= offerEvery {
		c.handOn(ctx, to)
		c.offered = time.Now()
	}
	return c.said(s), nil
}

// said is what people have to know of a machine that takes no copy any more.
func (c *Copies) said(s *site.Snapshot) []string {
	_, there := s.LiveFacts(c.keeper)
	told := c.told.Load()
	if c.handed || !there || told == nil || c.newest.Taken.Sub(told.CreatedAt) < copyLate {
		return nil
	}
	return []string{fmt.Sprintf("%s keeps a copy of this master's datastore of %s and takes no newer one: make room on its disk",
		c.Name(c.keeper), told.CreatedAt.Local().Format(time.DateTime))}
}

// take makes a copy, unless all that has changed since the last one is what programs say about themselves.
func (c *Copies) take(ctx context.Context, s *site.Snapshot, now k3s.State, key string) error {
	writes, err := c.Cluster.Writes(ctx) // before the copy: what is changed meanwhile is in the next one
	if err != nil || writes == c.writes && c.newest.Name != "" {
		return err
	}
	one := snapshot.Snapshot{
		Cluster: now.CAHash, K3s: now.Version, Reason: "a copy of " + c.Name(s.Self) + "'s datastore",
	}
	one, err = c.Snapshots.Seal(ctx, one, key, func(w io.Writer) error { return c.Cluster.SaveEtcd(ctx, w) })
	if err != nil {
		return err
	}
	c.Log.Debug("sealed a copy of the datastore", "snapshot", one.Name, "bytes", one.Size)
	c.newest, c.writes, c.handed, c.offered = one, writes, false, time.Time{}
	return nil
}

// handOn gives the newest copy to one of these machines. Where there is none near enough it is on this master's disk alone.
func (c *Copies) handOn(ctx context.Context, keepers []roles.NodeID) {
	for _, id := range keepers {
		to, err := site.PeerOf(id)
		if err == nil {
			err = c.send(ctx, to)
		}
		if err != nil {
			c.Log.Debug("a machine does not take the copy of the datastore", "peer", id, "error", err)
			continue
		}
		if id != c.keeper {
			c.Event("snapshot", c.Name(id)+" keeps copies of this master's datastore", "it is on the same LAN")
		}
		c.handed, c.keeper = true, id
		c.told.Store(&site.BackupFacts{CreatedAt: c.newest.Taken, Node: id})
		c.Changed()
		return
	}
}

// keepers returns the nodes that can take a copy, first the one that has the last, and those that lack only an approval.
// A restore gives the keeper the snapshot key and makes it the master, so it has to be eligible for promotion.
func (c *Copies) keepers(s *site.Snapshot) (all, unapproved []roles.NodeID) {
	for _, m := range s.State.ActiveMembers() {
		switch f, alive := s.LiveFacts(m.ID); {
		case !alive || m.ID == s.Self || !slices.ContainsFunc(f.Addresses(), c.Near):
		case s.State.IsTrusted(m):
			all = append(all, m.ID)
		default:
			unapproved = append(unapproved, m.ID)
		}
	}
	slices.Sort(all)
	if i := slices.Index(all, c.keeper); i > 0 {
		all[0], all[i] = all[i], all[0]
	}
	return all, unapproved
}

var errFar = errors.New("it is not on this machine's LAN")

func (c *Copies) send(ctx context.Context, to peer.ID) (err error) {
	ctx, cancel := context.WithTimeout(ctx, copyTime)
	defer cancel()
	s, err := c.Mesh.Open(ctx, to, CopyProtocol)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })() // ends what is blocked
	defer func() {
		if err != nil {
			_ = s.Reset() // err is what went wrong
			return
		}
		_ = s.Close() // it has said that it keeps the copy
	}()
	if !c.Near(address.IP(s.Conn().RemoteMultiaddr())) {
		return errFar // another LAN has the same addresses
	}
	file, err := c.Snapshots.OpenSealed(c.newest)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := wire.WriteMessage(s, c.newest); err != nil {
		return err
	}
	if _, err := io.Copy(s, file); err != nil {
		return err
	}
	return wire.ReadMessage(bufio.NewReader(s), maxCopyMessage, &copyKept{})
}

// Keep takes the copy that the site's only master sends.
func (c *Copies) Keep(s network.Stream) {
	from := site.NodeID(s.Conn().RemotePeer())
	err := s.SetDeadline(time.Now().Add(copyTime))
	if err == nil {
		err = c.keep(from, bufio.NewReader(s))
	}
	if err != nil {
		c.Log.Warn("a copy of the datastore is not kept", "peer", from, "error", err)
		_ = s.Reset() // else the master would go on sending until its time is over, and ask nobody else
		return
	}
	if err := errors.Join(wire.WriteMessage(s, copyKept{}), s.Close()); err != nil {
		_ = s.Reset() // the master sends it again
	}
}

func (c *Copies) keep(from roles.NodeID, r *bufio.Reader) error {
	now, err := c.Now()
	if err != nil {
		return err
	}
	if !site.NeedsDatastoreBackup(now.State, now.Health(time.Now())) || !now.State.Roles[from].IsMaster() {
		return errors.New("only the site's only master has copies kept")
	}
	var one snapshot.Snapshot
	if err := wire.ReadMessage(r, maxCopyMessage, &one); err != nil {
		return err
	}
	if one.Size <= 0 || one.Size > maxCopy {
		return fmt.Errorf("a copy of %d bytes", one.Size)
	}
	if !c.receiving.TryLock() {
		return errors.New("another copy is on its way")
	}
	defer c.receiving.Unlock()
	_, err = c.Snapshots.Take(one, r)
	return err
}

// Tell puts into this node's facts who has the newest copy: a machine that keeps older ones can be told by them.
func (c *Copies) Tell(f *site.Facts) {
	if told := c.told.Load(); told != nil {
		f.Kubernetes.Backup = *told
	}
}
