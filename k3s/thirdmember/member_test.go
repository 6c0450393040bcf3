package thirdmember

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/muster-edge/muster/p2p/witness"
)

const (
	tiebreakerID    = 0xc0ffee
	tiebreakerHexID = "c0ffee"
	localID         = 1
)

// votedFor returns the state of the masters "local" and "peer" in which one has etcd's vote.
func votedFor(master string, term uint64) witness.VoteState {
	state := witness.NewVoteState([2]string{"local", "peer"})
	state.Votes[witness.LogEtcd] = witness.Vote{Term: term, For: master}
	return state
}

// fakeWitness is an in-memory witness without leases.
type fakeWitness struct {
	mu           sync.Mutex
	state        witness.VoteState
	requests     int
	unresponsive bool
}

func (b *fakeWitness) Do(_ context.Context, q witness.Request) (witness.Response, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.unresponsive {
		return witness.Response{}, errors.New("no answer")
	}
	b.requests++
	next, granted := b.state.Apply(q, false)
	b.state = next
	return witness.Response{Granted: granted, VoteState: next}, nil
}

func (b *fakeWitness) hasSoloVoter() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !b.state.IsInSync("peer")
}

// guard returns b behind a disk that works.
func guard(b *fakeWitness) *witness.DiskGuard {
	return &witness.DiskGuard{Witness: b, Sync: func() error { return nil }}
}

// fakePeer is an etcd on the other machine.
type fakePeer struct{ caughtUp bool }

func (a *fakePeer) MembersInSync(context.Context) (bool, error) { return a.caughtUp, nil }

// newTestMember returns a member with an open session and no network.
func newTestMember(t *testing.T, b *fakeWitness, o *fakePeer) (*Member, *session) {
	m := &Member{ID: tiebreakerID, Master: "local", Witness: guard(b), Etcd: o, Log: slog.New(slog.DiscardHandler), ctx: t.Context()}
	s, _, err := m.openSession(newStreamRequest(t, "", tiebreakerHexID))
	require.NoError(t, err)
	return m, s
}

// newStreamRequest returns the request with which etcd opens a member's message stream.
func newStreamRequest(t *testing.T, at, member string) *http.Request {
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, at+"/raft/stream/message/1", nil)
	require.NoError(t, err)
	r.Header = http.Header{
		"X-Server-From": {"1"}, "X-Server-Version": {"3.6.8"}, "X-Etcd-Cluster-Id": {"abc"}, "X-Raft-To": {member},
	}
	return r
}

// drainSent returns the messages that the third member has sent.
func (s *session) drainSent(t *testing.T) (all []raftpb.Message) {
	for {
		select {
		case frame := <-s.out:
			var m raftpb.Message
			require.NoError(t, m.Unmarshal(frame[8:]))
			require.Equal(t, [2]uint64{tiebreakerID, localID}, [2]uint64{m.From, m.To})
			all = append(all, m)
		default:
			return all
		}
	}
}

func (s *session) last(t *testing.T) raftpb.Message {
	all := s.drainSent(t)
	require.NotEmpty(t, all)
	return all[len(all)-1]
}

func TestThirdMember_EntersAndLeavesSoloMode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, o := &fakeWitness{state: votedFor("local", 5)}, &fakePeer{}
		m, s := newTestMember(t, b, o)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go m.tickLoop(ctx)
		lead := func(last, commit uint64) {
			m.step(raftpb.Message{Type: raftpb.MsgApp, From: localID, To: tiebreakerID, Term: 5, Index: last, Commit: commit})
		}
		lead(10, 10)
		output := s.drainSent(t)
		require.Equal(t, raftpb.MsgProp, output[0].Type, "it needs a name to count as started")
		require.Equal(t, uint64(10), output[1].Index)

		lead(11, 10)
		require.Equal(t, uint64(10), s.last(t).Index, "the other machine does not have it yet")
		for !b.hasSoloVoter() {
			m.step(raftpb.Message{Type: raftpb.MsgHeartbeat, From: localID, To: tiebreakerID, Term: 5, Commit: 10})
			time.Sleep(100 * time.Millisecond)
		}
		synctest.Wait()
		require.Equal(t, uint64(11), s.last(t).Index)
		require.False(t, soloSince(m).IsZero())

		o.caughtUp = true
		for i := uint64(12); b.hasSoloVoter(); i++ { // the other master commits each entry slightly later
			lead(i, i-1)
			time.Sleep(10 * time.Millisecond)
			lead(i, i)
			time.Sleep(90 * time.Millisecond)
		}
		synctest.Wait()
		require.Zero(t, soloSince(m))
	})
}

// soloSince returns when this master began to write alone.
func soloSince(m *Member) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.soloSince
}

func TestThirdMember_ReportsNewerTermToCandidate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The other master won the vote for term 9, and failed before it could announce that.
		b := &fakeWitness{state: votedFor("peer", 9)}
		m, s := newTestMember(t, b, &fakePeer{})
		m.step(raftpb.Message{Type: raftpb.MsgPreVote, From: localID, To: tiebreakerID, Term: 6})
		synctest.Wait()
		require.Equal(t, raftpb.Message{Type: raftpb.MsgPreVoteResp, From: tiebreakerID, To: localID, Term: 9, Reject: true}, s.last(t))
		m.step(raftpb.Message{Type: raftpb.MsgPreVote, From: localID, To: tiebreakerID, Term: 10})
		synctest.Wait()
		require.Equal(t, raftpb.Message{Type: raftpb.MsgPreVoteResp, From: tiebreakerID, To: localID, Term: 10}, s.last(t))
		m.step(raftpb.Message{Type: raftpb.MsgVote, From: localID, To: tiebreakerID, Term: 10})
		synctest.Wait()
		require.Equal(t, raftpb.Message{Type: raftpb.MsgVoteResp, From: tiebreakerID, To: localID, Term: 10}, s.last(t))
		require.Equal(t, "local", b.state.Votes[witness.LogEtcd].For)

		b.unresponsive = true
		m.step(raftpb.Message{Type: raftpb.MsgVote, From: localID, To: tiebreakerID, Term: 11})
		synctest.Wait()
		require.Empty(t, s.drainSent(t), "nobody promises anything without the witness")
	})
}

func TestThirdMember_ConfirmsNoReadWithoutLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &fakeWitness{state: votedFor("local", 5)}
		m, s := newTestMember(t, b, &fakePeer{})
		read := raftpb.Message{Type: raftpb.MsgHeartbeat, From: localID, To: tiebreakerID, Term: 5, Commit: 1, Context: []byte("read")}
		m.step(read)
		first := s.last(t)
		require.Equal(t, raftpb.MsgHeartbeatResp, first.Type, "etcd may wait for an answer that was lost with the stream before")
		require.Empty(t, first.Context)
		m.step(read)
		require.Empty(t, s.drainSent(t))
		q, wants := m.proxy.Next(time.Now())
		require.True(t, wants)
		m.queryWitness(q)
		synctest.Wait()
		s.drainSent(t)
		m.step(read)
		require.Equal(t, []byte("read"), s.last(t).Context)
		time.Sleep(witness.LeaseDuration)
		m.step(read)
		require.Empty(t, s.drainSent(t))
	})
}

func TestThirdMember_ReconnectsAfterCertificateRotation(t *testing.T) {
	root := t.TempDir() + "/"
	writeCertificates(t, root)
	etcd, listener := newFakeEtcd(t, root), listen(t)
	at := "https://" + listener.Addr().String()
	m := &Member{
		ID: tiebreakerID, Master: "local", Root: root, Witness: guard(&fakeWitness{state: votedFor("local", 5)}), Etcd: &fakePeer{},
		Log: slog.New(slog.DiscardHandler), localPeerURL: etcd.URL,
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- m.serve(ctx, listener) }()
	for range 2 {
		config, err := peerTLSConfig(root)
		require.NoError(t, err)
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
		roundTrip := func(r *http.Request) *http.Response {
			response, err := client.Do(r)
			require.NoError(t, err)
			t.Cleanup(func() { response.Body.Close() })
			return response
		}
		// 403 and 410 would make etcd shut down permanently.
		require.Equal(t, http.StatusNotFound, roundTrip(newStreamRequest(t, at, "bad")).StatusCode)

		stream := roundTrip(newStreamRequest(t, at, tiebreakerHexID))
		require.Equal(t, http.StatusOK, stream.StatusCode)
		etcd.outgoing <- raftpb.Message{
			Type: raftpb.MsgApp, From: localID, To: tiebreakerID, Term: 5, Index: 41, Commit: 42, Entries: []raftpb.Entry{{Index: 42}},
		}
		frame, in := raftpb.Message{}, bufio.NewReader(stream.Body)
		for frame.Type != raftpb.MsgAppResp {
			frame, err = readMessage(in)
			require.NoError(t, err)
		}
		require.Equal(t, uint64(42), frame.Index)

		version, err := http.NewRequestWithContext(t.Context(), http.MethodGet, at+"/version", nil)
		require.NoError(t, err)
		text, err := io.ReadAll(roundTrip(version).Body)
		require.NoError(t, err)
		require.JSONEq(t, `{"etcdserver": "3.6.8", "etcdcluster": "3.6.0"}`, string(text))

		stream.Body.Close()
		etcd.CloseClientConnections()
		client.CloseIdleConnections()
		writeCertificates(t, root)
	}
	stop()
	require.NoError(t, <-done)
}
