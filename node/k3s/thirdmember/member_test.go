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
	third    = 0xc0ffee
	thirdHex = "c0ffee"
	local    = 1
	other    = 2
)

// ballot is a witness without a disk, a network and leases.
type ballot struct {
	mu     sync.Mutex
	kept   witness.VoteState
	asked  int
	silent bool
}

func (b *ballot) Do(_ context.Context, q witness.Request) (witness.Response, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.silent {
		return witness.Response{}, errors.New("no answer")
	}
	b.asked++
	next, granted := b.kept.Apply(q, false)
	b.kept = next
	return witness.Response{Granted: granted, VoteState: next}, nil
}

// away is an etcd on the other machine.
type away struct{ back bool }

func (a *away) InStep(context.Context) (bool, error) { return a.back, nil }

// begin has a member that etcd has dialed, without a network.
func begin(t *testing.T, b *ballot, o *away) (*Member, *session) {
	m := &Member{ID: third, Ballot: b, Etcd: o, Log: slog.New(slog.DiscardHandler), ctx: t.Context()}
	s, _, err := m.begin(dial(t, "", thirdHex))
	require.NoError(t, err)
	return m, s
}

// dial is how etcd asks to hear a member.
func dial(t *testing.T, at, member string) *http.Request {
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, at+"/raft/stream/message/1", nil)
	require.NoError(t, err)
	r.Header = http.Header{
		"X-Server-From": {"1"}, "X-Server-Version": {"3.6.8"}, "X-Etcd-Cluster-Id": {"abc"}, "X-Raft-To": {member},
	}
	return r
}

// said returns what the third member has said.
func (s *session) said(t *testing.T) (all []raftpb.Message) {
	for {
		select {
		case word := <-s.out:
			var m raftpb.Message
			require.NoError(t, m.Unmarshal(word[8:]))
			require.Equal(t, [2]uint64{third, local}, [2]uint64{m.From, m.To})
			all = append(all, m)
		default:
			return all
		}
	}
}

func (s *session) last(t *testing.T) raftpb.Message {
	all := s.said(t)
	require.NotEmpty(t, all)
	return all[len(all)-1]
}

func TestAMachineGoesOnAloneAndTakesTheOtherBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, o := &ballot{kept: witness.VoteState{Term: 5, Vote: local}}, &away{}
		m, s := begin(t, b, o)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go m.look(ctx)
		lead := func(last, commit uint64) {
			m.hear(raftpb.Message{Type: raftpb.MsgApp, From: local, To: third, Term: 5, Index: last, Commit: commit})
		}
		lead(10, 10)
		said := s.said(t)
		require.Equal(t, raftpb.MsgProp, said[0].Type, "it needs a name to count as started")
		require.Equal(t, uint64(10), said[1].Index)

		lead(11, 10)
		require.Equal(t, uint64(10), s.last(t).Index, "the other machine does not have it yet")
		for b.kept.SoloVoter == 0 {
			m.hear(raftpb.Message{Type: raftpb.MsgHeartbeat, From: local, To: third, Term: 5, Commit: 10})
			time.Sleep(100 * time.Millisecond)
		}
		synctest.Wait()
		require.Equal(t, uint64(11), s.last(t).Index)
		require.False(t, since(m).IsZero())

		o.back = true
		for i := uint64(12); b.kept.SoloVoter != 0; i++ { // the other one has it a moment later
			lead(i, i-1)
			time.Sleep(10 * time.Millisecond)
			lead(i, i)
			time.Sleep(90 * time.Millisecond)
		}
		synctest.Wait()
		require.Zero(t, since(m))
	})
}

// since is when this machine began to write alone.
func since(m *Member) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.alone
}

func TestACandidateHearsOfANewerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The other machine got the vote of term 9, and was lost before it could say so.
		b := &ballot{kept: witness.VoteState{Term: 9, Vote: other}}
		m, s := begin(t, b, &away{})
		m.hear(raftpb.Message{Type: raftpb.MsgPreVote, From: local, To: third, Term: 6})
		synctest.Wait()
		require.Equal(t, raftpb.Message{Type: raftpb.MsgPreVoteResp, From: third, To: local, Term: 9, Reject: true}, s.last(t))
		m.hear(raftpb.Message{Type: raftpb.MsgPreVote, From: local, To: third, Term: 10})
		synctest.Wait()
		require.Equal(t, raftpb.Message{Type: raftpb.MsgPreVoteResp, From: third, To: local, Term: 10}, s.last(t))
		m.hear(raftpb.Message{Type: raftpb.MsgVote, From: local, To: third, Term: 10})
		synctest.Wait()
		require.Equal(t, raftpb.Message{Type: raftpb.MsgVoteResp, From: third, To: local, Term: 10}, s.last(t))
		require.Equal(t, uint64(local), b.kept.Vote)

		b.silent = true
		m.hear(raftpb.Message{Type: raftpb.MsgVote, From: local, To: third, Term: 11})
		synctest.Wait()
		require.Empty(t, s.said(t), "nobody promises anything without the witness")
	})
}

func TestWithoutALeaseNoReadPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &ballot{kept: witness.VoteState{Term: 5, Vote: local}}
		m, s := begin(t, b, &away{})
		read := raftpb.Message{Type: raftpb.MsgHeartbeat, From: local, To: third, Term: 5, Commit: 1, Context: []byte("read")}
		m.hear(read)
		first := s.last(t)
		require.Equal(t, raftpb.MsgHeartbeatResp, first.Type, "etcd may wait for an answer that was lost with the stream before")
		require.Empty(t, first.Context)
		m.hear(read)
		require.Empty(t, s.said(t))
		q, wants := m.speaker.Next(time.Now())
		require.True(t, wants)
		m.ask(q)
		synctest.Wait()
		s.said(t)
		m.hear(read)
		require.Equal(t, []byte("read"), s.last(t).Context)
		time.Sleep(witness.LeaseDuration)
		m.hear(read)
		require.Empty(t, s.said(t))
	})
}

func TestEtcdIsHeardAgainAfterARestartWithOtherCertificates(t *testing.T) {
	root := t.TempDir() + "/"
	writeCertificates(t, root)
	etcd, listener := newFakeEtcd(t, root), listen(t)
	at := "https://" + listener.Addr().String()
	m := &Member{
		ID: third, Root: root, Ballot: &ballot{kept: witness.VoteState{Term: 5, Vote: local}}, Etcd: &away{},
		Log: slog.New(slog.DiscardHandler), local: etcd.URL,
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- m.serve(ctx, listener) }()
	for range 2 {
		config, err := certificates(root)
		require.NoError(t, err)
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
		ask := func(r *http.Request) *http.Response {
			response, err := client.Do(r)
			require.NoError(t, err)
			t.Cleanup(func() { response.Body.Close() })
			return response
		}
		// 403 and 410 would have etcd end for good.
		require.Equal(t, http.StatusNotFound, ask(dial(t, at, "bad")).StatusCode)

		stream := ask(dial(t, at, thirdHex))
		require.Equal(t, http.StatusOK, stream.StatusCode)
		etcd.says <- raftpb.Message{
			Type: raftpb.MsgApp, From: local, To: third, Term: 5, Index: 41, Commit: 42, Entries: []raftpb.Entry{{Index: 42}},
		}
		word, in := raftpb.Message{}, bufio.NewReader(stream.Body)
		for word.Type != raftpb.MsgAppResp {
			word, err = readMessage(in)
			require.NoError(t, err)
		}
		require.Equal(t, uint64(42), word.Index)

		version, err := http.NewRequestWithContext(t.Context(), http.MethodGet, at+"/version", nil)
		require.NoError(t, err)
		text, err := io.ReadAll(ask(version).Body)
		require.NoError(t, err)
		require.JSONEq(t, `{"etcdserver": "3.6.8", "etcdcluster": "3.6.0"}`, string(text))

		stream.Body.Close()
		etcd.CloseClientConnections()
		client.CloseIdleConnections()
		writeCertificates(t, root)
	}
	stop()
	require.NoError(t, <-ended)
}
