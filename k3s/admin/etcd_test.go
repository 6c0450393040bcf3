package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/muster-edge/muster/k3s/thirdmember"
)

// fakeEtcd is a gRPC server with the etcd services that the client uses.
type fakeEtcd struct {
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedKVServer

	server *grpc.Server
	url    string

	mu          sync.Mutex // held during each call
	members     []EtcdMember
	leader      uint64
	commits     uint64
	full        []uint64
	used        int64 // of a database of 1000 bytes
	removeErr   error
	snapshotErr error // returned after the last chunk
	calls       []string
}

func newFakeEtcd(t *testing.T, members ...EtcdMember) (*fakeEtcd, *etcdClient) {
	// Borrow httptest's certificate for 127.0.0.1.
	donor := httptest.NewTLSServer(nil)
	donor.Close()
	roots := donor.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	e := &fakeEtcd{members: members, leader: 7, url: "https://" + listener.Addr().String()}
	e.server = grpc.NewServer(grpc.UnaryInterceptor(e.record),
		grpc.Creds(credentials.NewServerTLSFromCert(&donor.TLS.Certificates[0])))
	pb.RegisterClusterServer(e.server, e)
	pb.RegisterMaintenanceServer(e.server, e)
	pb.RegisterKVServer(e.server, e)
	var serving sync.WaitGroup
	serving.Go(func() { _ = e.server.Serve(listener) })
	client := newEtcdClient(e.url, &tls.Config{RootCAs: roots})
	t.Cleanup(func() {
		client.close()
		e.server.Stop()
		serving.Wait()
	})
	return e, client
}

func (e *fakeEtcd) record(ctx context.Context, r any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.calls = append(e.calls, path.Base(info.FullMethod))
	return next(ctx, r)
}

func (e *fakeEtcd) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	response := &pb.MemberListResponse{}
	for _, m := range e.members {
		response.Members = append(response.Members, &pb.Member{
			ID: m.ID, Name: m.Name, IsLearner: m.Learner,
			PeerURLs: []string{cmp.Or(m.peerURL, "https://"+m.Host+":2380")}, ClientURLs: m.clientURLs,
		})
	}
	return response, nil
}

func (e *fakeEtcd) MemberAdd(_ context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	e.members = append(e.members, EtcdMember{ID: 3, peerURL: r.PeerURLs[0], Learner: r.IsLearner})
	return &pb.MemberAddResponse{Member: &pb.Member{ID: 3}}, nil
}

func (e *fakeEtcd) MemberPromote(_ context.Context, r *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	for i := range e.members {
		if e.members[i].ID == r.ID {
			e.members[i].Learner = false
		}
	}
	return &pb.MemberPromoteResponse{}, nil
}

func (e *fakeEtcd) MemberRemove(_ context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	if e.removeErr != nil {
		return nil, e.removeErr
	}
	e.members = slices.DeleteFunc(e.members, func(m EtcdMember) bool { return m.ID == r.ID })
	return &pb.MemberRemoveResponse{}, nil
}

func (e *fakeEtcd) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	response := &pb.StatusResponse{
		Header: &pb.ResponseHeader{MemberId: e.members[0].ID, Revision: 1234},
		Leader: e.leader, RaftIndex: e.commits, DbSize: 1000, DbSizeInUse: e.used,
	}
	for _, id := range e.full {
		response.Errors = append(response.Errors, fmt.Sprintf("memberID:%d alarm:NOSPACE ", id))
	}
	return response, nil
}

func (e *fakeEtcd) Alarm(_ context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	if r.Action == pb.AlarmRequest_DEACTIVATE && r.Alarm == pb.AlarmType_NOSPACE {
		e.full = slices.DeleteFunc(e.full, func(id uint64) bool { return id == r.MemberID })
	}
	return &pb.AlarmResponse{}, nil
}

func (e *fakeEtcd) MoveLeader(_ context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	e.leader = r.TargetID
	return &pb.MoveLeaderResponse{}, nil
}

func (*fakeEtcd) Compact(context.Context, *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	return &pb.CompactionResponse{}, nil
}

func (*fakeEtcd) Defragment(context.Context, *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	return &pb.DefragmentResponse{}, nil
}

func (e *fakeEtcd) Snapshot(_ *pb.SnapshotRequest, stream pb.Maintenance_SnapshotServer) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, part := range []string{"the database ", "and its sum"} {
		if err := stream.Send(&pb.SnapshotResponse{Blob: []byte(part)}); err != nil {
			return err
		}
	}
	return e.snapshotErr
}

func TestEtcdClient_DoesNotRetryOrKeepAFailedConnection(t *testing.T) {
	fake, client := newFakeEtcd(t, EtcdMember{ID: 1})
	fake.removeErr = status.Error(codes.Unavailable, "etcdserver: request timed out")
	require.Error(t, client.remove(t.Context(), 1))
	require.Equal(t, []string{"MemberList", "MemberRemove"}, fake.calls)
	require.Empty(t, client.idle)
}

func TestEtcdClient_CloseDoesNotInterruptACall(t *testing.T) {
	_, client := newFakeEtcd(t, EtcdMember{ID: 1})
	require.NoError(t, client.withMember(client.local, func(api etcdAPI) error {
		client.close()
		_, err := api.Status(t.Context(), &pb.StatusRequest{})
		return err
	}))
	require.Empty(t, client.idle)
}

func TestEtcdClient_AcceptsIPv6Endpoints(t *testing.T) {
	conn, err := newEtcdClient("", &tls.Config{}).acquire("https://[fd00::3]:2379")
	require.NoError(t, err)
	defer conn.Close()
	require.Equal(t, "passthrough:///[fd00::3]:2379", conn.CanonicalTarget())
}

func TestEtcdClient_ListsAndProbesMembers(t *testing.T) {
	fake, client := newFakeEtcd(t)
	fake.members = []EtcdMember{
		{ID: 0x8e9e05c52164694d, Name: "n1-abc", Host: "10.1.0.1", clientURLs: []string{fake.url}},
		{ID: 2, Name: "n2-def", Host: "10.1.0.2", clientURLs: []string{"https://127.0.0.1:1"}},
		{ID: 3, Host: "fd00::3", Learner: true, clientURLs: []string{"http://plain.example"}},
	}
	fake.members[2].Host = "[fd00::3]"
	members, err := client.list(t.Context())
	require.NoError(t, err)
	require.Len(t, members, 3)
	require.Equal(t, "8e9e05c52164694d", members[0].HexID())
	require.Equal(t, "fd00::3", members[2].Host)
	require.True(t, members[2].Learner)
	reaches := func(m EtcdMember) bool {
		reachable, full := client.status(t.Context(), m)
		require.False(t, full)
		return reachable
	}
	require.True(t, reaches(members[0]))
	require.False(t, reaches(members[1]), "nobody listens there")
	require.False(t, reaches(members[2]), "etcd is asked over TLS only")

	fake.mu.Lock()
	fake.leader = 0
	fake.mu.Unlock()
	require.False(t, reaches(members[0]), "a member without a leader is not served")
}

func TestEtcdClient_CompactsAndDisarmsNoSpaceAlarm(t *testing.T) {
	const id = 0x8e9e05c52164694d // overflows an int64
	fake, client := newFakeEtcd(t, EtcdMember{ID: id}, EtcdMember{ID: 2})
	fake.full = []uint64{2, id}
	own := EtcdMember{ID: id, clientURLs: []string{fake.url}}
	_, full := client.status(t.Context(), own)
	require.True(t, full)
	require.NoError(t, client.compactAndDefragment(t.Context(), true))
	_, full = client.status(t.Context(), own)
	require.False(t, full)
	require.Equal(t, []uint64{2}, fake.full, "the other has yet to make room itself")
	require.Equal(t, []string{"Status", "Status", "Compact", "Status", "Defragment", "Alarm", "Status"}, fake.calls)

	fake.calls, fake.used = nil, 950
	require.NoError(t, client.compactAndDefragment(t.Context(), true))
	require.Equal(t, []string{"Status", "Compact", "Status", "Alarm"}, fake.calls, "there is next to nothing to give back")
	require.NoError(t, client.compactAndDefragment(t.Context(), false))
	require.Contains(t, fake.calls, "Defragment", "etcd may not have counted yet")
}

func TestEtcdClient_RemovesMemberOnlyByID(t *testing.T) {
	fake, client := newFakeEtcd(t, EtcdMember{ID: 1, Name: "n1-a", Host: "10.1.0.1"},
		EtcdMember{ID: 2, Name: "n2-b", Host: "10.1.0.2"})
	require.NoError(t, client.remove(t.Context(), 2))
	require.NoError(t, client.remove(t.Context(), 2), "one that is gone is no error")
	// The node rejoins with the same name and address, as a new member.
	fake.mu.Lock()
	fake.members = append(fake.members, EtcdMember{ID: 3, Name: "n2-c", Host: "10.1.0.2"})
	fake.mu.Unlock()
	require.NoError(t, client.remove(t.Context(), 2))
	members, err := client.list(t.Context())
	require.NoError(t, err)
	require.Len(t, members, 2)

	fake.mu.Lock()
	fake.removeErr = status.Error(codes.FailedPrecondition, "etcdserver: re-configuration failed due to not enough started members")
	fake.mu.Unlock()
	require.ErrorContains(t, client.remove(t.Context(), 3), "not enough started members")
}

func TestEtcdClient_AddsTiebreakerOnce(t *testing.T) {
	fake, client := newFakeEtcd(t, EtcdMember{ID: 1, Host: "10.1.0.1"}, EtcdMember{ID: 2, Host: "10.1.0.2"})
	for range 2 {
		id, err := client.add(t.Context(), "https://"+thirdmember.Address)
		require.NoError(t, err)
		require.Equal(t, uint64(3), id)
	}
	require.Len(t, fake.members, 3)
	members, err := client.list(t.Context())
	require.NoError(t, err)
	require.Equal(t, []bool{false, false, true}, []bool{members[0].Tiebreaker, members[1].Tiebreaker, members[2].Tiebreaker})
}

func TestEtcdClient_AddsLearnerToSingleVoter(t *testing.T) {
	fake, client := newFakeEtcd(t, EtcdMember{ID: 1, Host: "10.1.0.1"})
	id, err := client.add(t.Context(), "https://"+thirdmember.Address)
	require.NoError(t, err)
	require.True(t, fake.members[1].Learner)
	fake.leader, fake.commits = 1, 1000
	for range 2 {
		require.NoError(t, client.promote(t.Context(), id))
		require.False(t, fake.members[1].Learner)
	}
	near, err := client.inSync(t.Context())
	require.NoError(t, err)
	require.False(t, near, "there is nobody who could take over")
}

func TestEtcdClient_InSyncRequiresSameLeaderAndSmallLag(t *testing.T) {
	other, _ := newFakeEtcd(t, EtcdMember{ID: 2})
	fake, client := newFakeEtcd(t, EtcdMember{ID: 1}, EtcdMember{ID: 2, clientURLs: []string{other.url}},
		EtcdMember{ID: 3, peerURL: "https://" + thirdmember.Address})
	fake.leader, fake.commits = 1, 1000
	for _, c := range []struct {
		leader, commits uint64
		want            bool
	}{{1, 990, true}, {1, 500, false}, {0, 1000, false}} {
		other.leader, other.commits = c.leader, c.commits
		got, err := client.inSync(t.Context())
		require.NoError(t, err)
		require.Equal(t, c.want, got, "%+v", c)
	}
	other.server.Stop()
	got, err := client.inSync(t.Context())
	require.NoError(t, err)
	require.False(t, got)
}

func TestEtcdClient_MovesLeadershipToReachableVoter(t *testing.T) {
	other, _ := newFakeEtcd(t, EtcdMember{ID: 2})
	fake, client := newFakeEtcd(t, EtcdMember{ID: 1}, EtcdMember{ID: 3, peerURL: "https://" + thirdmember.Address},
		EtcdMember{ID: 2, clientURLs: []string{other.url}})
	fake.leader, other.leader = 1, 1
	require.NoError(t, client.moveLeader(t.Context()))
	require.Equal(t, uint64(2), fake.leader)
	require.NoError(t, client.moveLeader(t.Context()), "it does not lead any more")

	fake.leader = 1
	other.server.Stop()
	require.Error(t, client.moveLeader(t.Context()))
	require.Equal(t, uint64(1), fake.leader)
}

func TestCluster_ReturnsErrNoEtcdWithoutEtcd(t *testing.T) {
	c := Cluster{Root: t.TempDir()}
	_, err := c.Members(t.Context())
	require.ErrorIs(t, err, ErrNoEtcd)
	require.ErrorIs(t, c.RemoveMember(t.Context(), 1), ErrNoEtcd)
	c.Close()
}

func FuzzDecodeMembers(f *testing.F) {
	seed, err := (&pb.MemberListResponse{Members: []*pb.Member{{
		ID: 5, Name: "n", IsLearner: true,
		PeerURLs: []string{"https://10.1.0.1:2380"}, ClientURLs: []string{"https://10.1.0.1:2379"},
	}}}).Marshal()
	require.NoError(f, err)
	f.Add(seed)
	f.Add([]byte{0x12, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01})
	f.Add([]byte{0x0a, 0x00, 0x21})
	f.Fuzz(func(t *testing.T, message []byte) {
		var status pb.StatusResponse
		if status.Unmarshal(message) == nil {
			hasNoSpaceAlarm(&status, 5)
		}
		var list pb.MemberListResponse
		if list.Unmarshal(message) != nil {
			return
		}
		members, err := toMembers(list.Members)
		require.LessOrEqual(t, len(members), maxEtcdMembers)
		if err != nil {
			require.Empty(t, members)
		}
	})
}

func TestEtcdClient_SavesCompleteSnapshotOrFails(t *testing.T) {
	fake, client := newFakeEtcd(t)
	var saved strings.Builder
	require.NoError(t, client.save(t.Context(), &saved))
	require.Equal(t, "the database and its sum", saved.String())
	fake.snapshotErr = status.Error(codes.Internal, "read failed")
	require.Equal(t, codes.Internal, status.Code(client.save(t.Context(), &saved)))
}
