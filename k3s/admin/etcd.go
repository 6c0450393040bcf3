package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/muster-edge/muster/k3s/thirdmember"
)

// EtcdMember is a member of the cluster's etcd, as one of its servers lists it.
type EtcdMember struct {
	// ID is permanent. A node that is removed and rejoins gets a new one.
	ID      uint64
	Name    string // empty until it has started
	Host    string // of its first peer URL
	Learner bool
	// Tiebreaker marks the third voter of a two-master site (k3s/thirdmember). Its host is the loopback address,
	// and it is never Reachable.
	Tiebreaker bool
	// Reachable means that the member responded to this server in time and has a leader.
	Reachable bool
	// NoSpace means that the member's database has reached its quota. etcd rejects all writes until the alarm is
	// disarmed.
	NoSpace bool

	peerURL    string // its first peer URL
	clientURLs []string
}

// HexID returns the ID as etcd prints it.
func (m EtcdMember) HexID() string { return strconv.FormatUint(m.ID, 16) }

// maxEtcdMembers bounds a member list, and maxClientURLs the URLs at which a member is tried.
const (
	maxEtcdMembers = 32
	maxClientURLs  = 4
)

// ErrNoEtcd means that the local server has no embedded etcd.
var ErrNoEtcd = errors.New("etcd is not set up on this node")

// Members lists the members known to the local etcd and probes each. It does not need quorum. It returns ErrNoEtcd if
// the server has no embedded etcd.
func (c *Cluster) Members(ctx context.Context) ([]EtcdMember, error) {
	client, err := c.openEtcdClient()
	if err != nil {
		return nil, err
	}
	members, err := client.list(ctx)
	if err != nil {
		c.Close() // the server may have restarted with new certificates
		return nil, err
	}
	for i, m := range members {
		members[i].Reachable, members[i].NoSpace = client.status(ctx, m)
	}
	return members, nil
}

// CheckQuorum verifies that etcd has quorum, with a linearizable read.
func (c *Cluster) CheckQuorum(ctx context.Context) error {
	client, err := c.openEtcdClient()
	if err == nil {
		_, err = call(ctx, client, client.local, etcdAPI.MemberList, &pb.MemberListRequest{Linearizable: true})
	}
	if err != nil {
		return fmt.Errorf("check etcd quorum: %w", err)
	}
	return nil
}

// RemoveMember removes an etcd member and verifies that the local server no longer lists it, even after a power cut. A
// missing member is not an error.
func (c *Cluster) RemoveMember(ctx context.Context, id uint64) error {
	client, err := c.openEtcdClient()
	if err != nil {
		return err
	}
	if err := client.remove(ctx, id); err != nil {
		return err
	}
	return client.syncCommitIndex(ctx)
}

// AddMember adds an etcd member with the given peer URL and returns its ID, or the ID of an existing member with that
// URL. etcd refuses while a member is offline or has been connected for less than 5 seconds, so callers must retry. If
// there is only one voter, the member is a learner until PromoteMember; otherwise writes would stall until it starts.
func (c *Cluster) AddMember(ctx context.Context, peerURL string) (id uint64, err error) {
	client, err := c.openEtcdClient()
	if err == nil {
		id, err = client.add(ctx, peerURL)
	}
	if err != nil {
		return 0, fmt.Errorf("add an etcd member at %s: %w", peerURL, err)
	}
	return id, nil
}

// PromoteMember promotes a learner to a voter. etcd refuses until the learner has caught up, so callers must retry.
func (c *Cluster) PromoteMember(ctx context.Context, id uint64) error {
	client, err := c.openEtcdClient()
	if err == nil {
		err = client.promote(ctx, id)
	}
	if err != nil {
		return fmt.Errorf("promote etcd member %x: %w", id, err)
	}
	return nil
}

// MoveLeader transfers etcd's leadership away from the local member, so that stopping K3s causes no election. It fails
// if no other member can take over.
func (c *Cluster) MoveLeader(ctx context.Context) error {
	client, err := c.openEtcdClient()
	if err == nil {
		err = client.moveLeader(ctx)
	}
	if err != nil {
		return fmt.Errorf("transfer etcd leadership: %w", err)
	}
	return nil
}

// MembersInSync reports whether etcd has voters on other nodes, and all of them have the local member's leader and
// nearly all of its log.
func (c *Cluster) MembersInSync(ctx context.Context) (bool, error) {
	client, err := c.openEtcdClient()
	inSync := false
	if err == nil {
		inSync, err = client.inSync(ctx)
	}
	if err != nil {
		return false, fmt.Errorf("check whether the etcd members are in sync: %w", err)
	}
	return inSync, nil
}

// list returns the members as the local member knows them. It needs no quorum.
func (c *etcdClient) list(ctx context.Context) ([]EtcdMember, error) {
	response, err := call(ctx, c, c.local, etcdAPI.MemberList, &pb.MemberListRequest{})
	if err != nil {
		return nil, fmt.Errorf("list etcd members: %w", err)
	}
	return toMembers(response.Members)
}

func toMembers(listed []*pb.Member) ([]EtcdMember, error) {
	if len(listed) > maxEtcdMembers {
		return nil, fmt.Errorf("etcd lists more than %d members", maxEtcdMembers)
	}
	var members []EtcdMember
	for _, m := range listed {
		member := EtcdMember{ID: m.ID, Name: m.Name, Learner: m.IsLearner}
		member.clientURLs = m.ClientURLs[:min(len(m.ClientURLs), maxClientURLs)]
		for _, peer := range m.PeerURLs {
			if u, err := url.Parse(peer); err == nil && member.Host == "" {
				member.peerURL, member.Host, member.Tiebreaker = peer, u.Hostname(), u.Host == thirdmember.Address
			}
		}
		members = append(members, member)
	}
	return members, nil
}

// status reports whether a member responds and has a leader, and whether its database is full.
func (c *etcdClient) status(ctx context.Context, m EtcdMember) (reachable, full bool) {
	status, err := c.memberStatus(ctx, m)
	if err != nil || status.Leader == 0 {
		return false, false
	}
	return true, hasNoSpaceAlarm(status, m.ID)
}

// hasNoSpaceAlarm reports whether a member's NOSPACE alarm is active. It parses the text in the status, because listing
// alarms is a write to the Raft log.
func hasNoSpaceAlarm(status *pb.StatusResponse, member uint64) bool {
	return slices.ContainsFunc(status.Errors, func(alarm string) bool {
		var id uint64
		_, err := fmt.Sscanf(alarm, "memberID:%d alarm:NOSPACE", &id)
		return err == nil && id == member
	})
}

// memberStatus returns a member's status from the first of its client URLs that responds.
func (c *etcdClient) memberStatus(ctx context.Context, m EtcdMember) (status *pb.StatusResponse, err error) {
	err = errors.New("the member has no client URL")
	for _, endpoint := range m.clientURLs {
		if status, err = call(ctx, c, endpoint, etcdAPI.Status, &pb.StatusRequest{}); err == nil {
			return status, nil
		}
	}
	return nil, err
}

// localStatus returns the status of this machine's member.
func (c *etcdClient) localStatus(ctx context.Context) (*pb.StatusResponse, error) {
	return call(ctx, c, c.local, etcdAPI.Status, &pb.StatusRequest{})
}

func (c *etcdClient) add(ctx context.Context, peerURL string) (id uint64, err error) {
	members, err := c.list(ctx)
	if err != nil {
		return 0, err
	}
	voters := 0
	for _, m := range members {
		if m.peerURL == peerURL {
			return m.ID, nil
		}
		if !m.Learner {
			voters++
		}
	}
	request := &pb.MemberAddRequest{PeerURLs: []string{peerURL}, IsLearner: voters == 1}
	response, err := call(ctx, c, c.local, etcdAPI.MemberAdd, request)
	if err != nil {
		return 0, err
	}
	if response.Member == nil {
		return 0, errors.New("etcd did not return the new member")
	}
	return response.Member.ID, nil
}

func (c *etcdClient) promote(ctx context.Context, id uint64) error {
	members, err := c.list(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(members, func(m EtcdMember) bool { return m.ID == id })
	if i < 0 {
		return errors.New("it is not listed")
	}
	if members[i].Learner {
		_, err = call(ctx, c, c.local, etcdAPI.MemberPromote, &pb.MemberPromoteRequest{ID: id})
	}
	return err
}

func (c *etcdClient) moveLeader(ctx context.Context) error {
	local, err := c.localStatus(ctx)
	if err != nil || local.Leader != local.Header.GetMemberId() {
		return err
	}
	members, err := c.list(ctx)
	if err != nil {
		return err
	}
	err = errors.New("no other etcd member responds")
	for _, m := range members {
		if m.ID == local.Leader || m.Learner {
			continue
		}
		if other, err := c.memberStatus(ctx, m); err != nil || other.Leader != local.Leader {
			continue
		}
		if _, err = call(ctx, c, c.local, etcdAPI.MoveLeader, &pb.MoveLeaderRequest{TargetID: m.ID}); err == nil {
			return nil
		}
	}
	return err
}

// maxRaftLag is the number of entries by which a member may lag and still be in sync. A busy site writes that many per
// second.
const maxRaftLag = 50

func (c *etcdClient) inSync(ctx context.Context) (bool, error) {
	local, err := c.localStatus(ctx)
	if err != nil {
		return false, err
	}
	members, err := c.list(ctx)
	if err != nil {
		return false, err
	}
	others := false
	for _, m := range members {
		if m.ID == local.Header.GetMemberId() || m.Tiebreaker || m.Learner { // learners do not contribute to quorum
			continue
		}
		others = true
		other, err := c.memberStatus(ctx, m)
		if err != nil || other.Leader != local.Leader || other.RaftIndex+maxRaftLag < local.RaftIndex {
			return false, nil //nolint:nilerr // an unreachable member is not in sync
		}
	}
	return others, nil
}

func (c *etcdClient) remove(ctx context.Context, id uint64) error {
	listed := func() (bool, error) {
		members, err := c.list(ctx)
		return slices.ContainsFunc(members, func(m EtcdMember) bool { return m.ID == id }), err
	}
	present, err := listed()
	if err != nil || !present {
		return err
	}
	if _, err := call(ctx, c, c.local, etcdAPI.MemberRemove, &pb.MemberRemoveRequest{ID: id}); err != nil {
		return fmt.Errorf("remove etcd member %x: %w", id, err)
	}
	if present, err = listed(); err == nil && present {
		err = fmt.Errorf("remove etcd member %x: it is still listed", id)
	}
	return err
}

// syncCommitIndex makes the local member remember what is committed. etcd syncs its commit index only with the next
// entry, so after a power cut it would again need the vote of a member that it had just removed. Listing the alarms
// appends an entry that changes nothing.
func (c *etcdClient) syncCommitIndex(ctx context.Context) error {
	if _, err := call(ctx, c, c.local, etcdAPI.Alarm, &pb.AlarmRequest{Action: pb.AlarmRequest_GET}); err != nil {
		return fmt.Errorf("sync etcd's commit index: %w", err)
	}
	return nil
}

// CompactAndDefragment frees the space of old revisions in the local etcd and disarms the NOSPACE alarm. If the
// database is still too large, the next write raises the alarm again. repeated means that this happened recently.
func (c *Cluster) CompactAndDefragment(ctx context.Context, repeated bool) error {
	client, err := c.openEtcdClient()
	if err == nil {
		err = client.compactAndDefragment(ctx, repeated)
	}
	if err != nil {
		return fmt.Errorf("reclaim space in etcd: %w", err)
	}
	return nil
}

func (c *etcdClient) compactAndDefragment(ctx context.Context, repeated bool) error {
	local, err := c.localStatus(ctx)
	if err != nil {
		return err
	}
	slowCtx, cancel := context.WithTimeout(ctx, defragTimeout)
	defer cancel()
	// Compact fails if another master has already compacted to this revision.
	_ = c.withMember(c.local, func(api etcdAPI) error {
		_, err := api.Compact(slowCtx, &pb.CompactionRequest{Revision: local.Header.GetRevision(), Physical: true})
		return err
	})
	if local, err = c.localStatus(ctx); err != nil {
		return err
	}
	// Defragment rewrites the database, so repeating it for little gain would wear out the disk. The first attempt always
	// defragments: etcd briefly counts compacted pages as in use.
	if free := max(local.DbSize-local.DbSizeInUse, 0); !repeated || free >= local.DbSize/defragDivisor {
		err := c.withMember(c.local, func(api etcdAPI) error {
			_, err := api.Defragment(slowCtx, &pb.DefragmentRequest{})
			return err
		})
		if err != nil {
			return fmt.Errorf("defragment: %w", err)
		}
	}
	_, err = call(ctx, c, c.local, etcdAPI.Alarm, &pb.AlarmRequest{
		Action: pb.AlarmRequest_DEACTIVATE, MemberID: local.Header.GetMemberId(), Alarm: pb.AlarmType_NOSPACE,
	})
	return err
}

// defragDivisor sets the free fraction of the database (a tenth) that justifies a repeated defragmentation.
const defragDivisor = 10

// defragTimeout lets a slow disk copy a full database, which is 2 GB by default.
const defragTimeout = 5 * time.Minute

// SaveEtcd writes an online snapshot of the local etcd: the database, followed by its SHA-256.
func (c *Cluster) SaveEtcd(ctx context.Context, w io.Writer) error {
	client, err := c.openEtcdClient()
	if err == nil {
		err = client.save(ctx, w)
	}
	if err != nil {
		return fmt.Errorf("snapshot etcd: %w", err)
	}
	return nil
}

func (c *etcdClient) save(ctx context.Context, w io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stall := time.AfterFunc(snapshotStallTimeout, cancel)
	defer stall.Stop()
	return c.withMember(c.local, func(api etcdAPI) error {
		stream, err := api.Snapshot(ctx, &pb.SnapshotRequest{})
		if err != nil {
			return err
		}
		for {
			chunk, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				return nil
			}
			if err != nil {
				return err
			}
			stall.Reset(snapshotStallTimeout)
			if _, err := w.Write(chunk.Blob); err != nil {
				return err
			}
		}
	})
}

// snapshotStallTimeout aborts a snapshot stream that makes no progress.
const snapshotStallTimeout = 30 * time.Second
