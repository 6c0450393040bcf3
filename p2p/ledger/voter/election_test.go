package voter

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func TestIsBestCandidate_RequiresLongestLogAndMajority(t *testing.T) {
	local := hello{Server: "b", LastIndex: 7}
	away := hello{}
	for name, c := range map[string]struct {
		others []hello
		want   bool
	}{
		"alone in its site":            {nil, true},
		"two of three":                 {[]hello{{Server: "c", LastIndex: 7}, away}, true},
		"one of three":                 {[]hello{away, away}, false},
		"another one has a longer log": {[]hello{{Server: "c", LastIndex: 8}, away}, false},
		"the smaller ID stands":        {[]hello{{Server: "a", LastIndex: 7}, away}, false},
		"there is a coordinator":       {[]hello{{Server: "c", LastIndex: 7, Leader: "d"}, away}, false},
	} {
		require.Equal(t, c.want, isBestCandidate(local, append(c.others, away)), name) // its own entry is empty
	}
}

// requestVote asks for the follower's pre-vote and vote in term 2, for a candidate outside its configuration.
func (f *follower) requestVote(t *testing.T, candidate string, lastIndex uint64) (preVote, vote bool) {
	t.Helper()
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(candidate), Addr: []byte(candidate)}
	var first raft.RequestPreVoteResponse
	require.NoError(t, f.leader.RequestPreVote("follower", "pipe",
		&raft.RequestPreVoteRequest{RPCHeader: header, Term: 2, LastLogIndex: lastIndex, LastLogTerm: 1}, &first))
	var second raft.RequestVoteResponse
	require.NoError(t, f.leader.RequestVote("follower", "pipe",
		&raft.RequestVoteRequest{RPCHeader: header, Term: 2, LastLogIndex: lastIndex, LastLogTerm: 1}, &second))
	return first.Granted, second.Granted
}

// The workaround relies on how Raft uses a request's ID and Addr, so this test also guards an upgrade of the library.
func TestAdmitCandidate_KeepsOtherRulesOfElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		require.True(t, (<-f.heartbeat(1)).Success)
		preVote, vote := f.requestVote(t, "new", 2)
		require.False(t, preVote || vote, "it has a leader")
		require.EqualValues(t, 1, f.CurrentTerm())

		time.Sleep(time.Minute)
		preVote, vote = f.requestVote(t, "removed", 0)
		require.False(t, preVote || vote, "the candidate's log is shorter")
		preVote, vote = f.requestVote(t, "new", 2)
		require.True(t, preVote && vote)
		_, vote = f.requestVote(t, "another", 2)
		require.False(t, vote, "it has voted in this term")
	})
}
