package voter

import (
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger/storage"
)

// pipeLayer is a stream layer that accepts in-memory connections, and dials only its target.
type pipeLayer struct {
	target *pipeLayer // may be nil
	conns  chan net.Conn
	closed chan struct{}
}

func newPipeLayer(target *pipeLayer) *pipeLayer {
	return &pipeLayer{target: target, conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (*pipeLayer) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }

func (l *pipeLayer) Close() error {
	close(l.closed)
	return nil
}

func (l *pipeLayer) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	if l.target == nil {
		return nil, errors.New("no route to the peer")
	}
	near, far := net.Pipe()
	l.target.conns <- far
	return near, nil
}

func (l *pipeLayer) transport() *raft.NetworkTransport {
	return raft.NewNetworkTransportWithLogger(l, 0, time.Hour, hclog.NewNullLogger())
}

// stallingStore is a Raft store in which a write can be made to wait.
type stallingStore struct {
	*raft.InmemStore
	stall atomic.Pointer[chan struct{}]
}

// stallNextWrite blocks the next write until resume is called.
func (s *stallingStore) stallNextWrite() (resume func()) {
	resumed := make(chan struct{})
	s.stall.Store(&resumed)
	return sync.OnceFunc(func() { close(resumed) })
}

func (s *stallingStore) wait() {
	if resumed := s.stall.Swap(nil); resumed != nil {
		<-*resumed
	}
}

func (s *stallingStore) StoreLogs(logs []*raft.Log) error {
	s.wait()
	return s.InmemStore.StoreLogs(logs)
}

func (s *stallingStore) SetUint64(key []byte, value uint64) error {
	s.wait()
	return s.InmemStore.SetUint64(key, value)
}

// follower is a voter in term 1 whose leader is played by the test. Its log has one entry, the configuration.
type follower struct {
	*raft.Raft
	disk     *stallingStore
	leader   *raft.NetworkTransport
	leaderID raft.ServerID
}

func newFollower(t *testing.T) *follower {
	t.Helper()
	self := ServerID(identitytest.PeerID(t, 1), "1")
	f := &follower{
		disk:     &stallingStore{InmemStore: raft.NewInmemStore()},
		leaderID: ServerID(identitytest.PeerID(t, 2), "1"),
	}
	servers := []raft.Server{NewServer(self), NewServer(f.leaderID)}
	dir := t.TempDir()
	require.NoError(t, storage.Create(dir, self, storage.Origin{Servers: servers}, hclog.NewNullLogger()))
	store, err := storage.Open(dir, self, 0, hclog.NewNullLogger())
	require.NoError(t, err)

	layer := newPipeLayer(nil)
	tr := newTransport(layer.transport(), Config{Store: store})
	f.leader = newPipeLayer(layer).transport()
	conf := DefaultTiming().raftConfig(self)
	conf.Logger = hclog.NewNullLogger()
	snapshots := raft.NewInmemSnapshotStore()
	require.NoError(t, raft.BootstrapCluster(conf, f.disk, f.disk, snapshots, tr, raft.Configuration{Servers: servers}))
	f.Raft, err = raft.NewRaft(conf, &raft.MockFSM{}, f.disk, f.disk, snapshots, tr)
	require.NoError(t, err)
	tr.raft.Store(&client{Raft: f.Raft})
	t.Cleanup(func() {
		tr.shutdown()
		require.NoError(t, errors.Join(f.Shutdown().Error(), f.leader.Close(), store.Close()))
	})
	return f
}

// send sends a request from the leader, and waits until nothing more happens. The channel receives the response, which
// is empty after an error.
func (f *follower) send(req raft.AppendEntriesRequest) <-chan raft.AppendEntriesResponse {
	req.RPCHeader = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(f.leaderID), Addr: []byte(f.leaderID)}
	response := make(chan raft.AppendEntriesResponse, 1)
	go func() {
		var a raft.AppendEntriesResponse
		_ = f.leader.AppendEntries("follower", "pipe", &req, &a)
		response <- a
	}()
	synctest.Wait()
	return response
}

func (f *follower) heartbeat(term uint64) <-chan raft.AppendEntriesResponse {
	return f.send(raft.AppendEntriesRequest{Term: term})
}

// startSlowWrite keeps Raft's main goroutine in a write to the log, until resume is called.
func (f *follower) startSlowWrite() (resume func()) {
	resume = f.disk.stallNextWrite()
	f.send(raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1, PrevLogTerm: 1, Entries: []*raft.Log{{Index: 2, Term: 1}}})
	return resume
}

func TestHeartbeat_KeepsFollowerFromCampaigning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		for range 60 {
			require.True(t, (<-f.heartbeat(1)).Success)
			time.Sleep(time.Second)
			require.Equal(t, raft.Follower, f.State())
		}
	})
}

func TestHeartbeat_IsAnsweredDuringSlowWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		resume := f.startSlowWrite()
		defer resume()
		for range 10 { // more than the transport queues
			require.True(t, (<-f.heartbeat(1)).Success)
		}
	})
}

func TestHeartbeat_OfEarlierTermIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		require.True(t, (<-f.heartbeat(2)).Success)
		response := <-f.heartbeat(1)
		require.False(t, response.Success)
		require.EqualValues(t, 2, response.Term)
	})
}

// The term must not change under Raft's main goroutine, which uses it for the entries that it writes.
func TestHeartbeat_OfLaterTermWaitsForMainGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		resume := f.startSlowWrite()
		defer resume()
		response := f.heartbeat(2)
		require.EqualValues(t, 1, f.CurrentTerm())
		resume()
		require.True(t, (<-response).Success)
		require.EqualValues(t, 2, f.CurrentTerm())
	})
}

func TestHeartbeat_OfLaterTermFailsOnceQueueIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		resume := f.disk.stallNextWrite()
		defer resume()
		for range 10 {
			f.heartbeat(2)
		}
		response := f.heartbeat(2)
		require.Len(t, response, 1, "the connection does not wait for the disk")
		require.False(t, (<-response).Success)
	})
}

// The heartbeat timeout expires while the voter saves a new leader's term, and that leader is never heard from again.
// A candidate that remembered it would reject all other candidates.
func TestHeartbeat_LeavesNoStaleLeaderAfterSlowTermWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		resume := f.disk.stallNextWrite()
		response := f.heartbeat(2)
		time.Sleep(time.Minute)
		resume()
		require.True(t, (<-response).Success)
		time.Sleep(time.Minute)
		_, leader := f.LeaderWithID()
		require.Empty(t, leader)
	})
}
