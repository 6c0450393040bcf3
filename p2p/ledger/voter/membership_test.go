package voter

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger/replica"
)

func TestProbeCandidates_SkipsReachableVoters(t *testing.T) {
	var masters []peer.ID
	for i := range 5 {
		masters = append(masters, identitytest.PeerID(t, i))
	}
	votes, missed, renewed, behind, absent := masters[0], masters[1], masters[2], masters[3], masters[4]
	servers := []raft.Server{
		{ID: ServerID(votes, "1")},
		{ID: ServerID(missed, "1")},
		{ID: ServerID(renewed, "1")},
		{ID: ServerID(behind, "1"), Suffrage: raft.Nonvoter},
	}
	unreachable := map[raft.ServerID]time.Time{servers[1].ID: {}, servers[2].ID: {}}
	const last = 100
	ask := func(_ context.Context, id peer.ID) (hello, error) {
		require.NotEqual(t, votes, id)
		switch id {
		case renewed: // it lost its disk, and is a new server
			return hello{Server: string(ServerID(id, "2")), LastIndex: last}, nil
		case behind:
			return hello{Server: string(ServerID(id, "1")), LastIndex: last - MaxLag - 1}, nil
		}
		return hello{}, errors.New("nobody is there")
	}
	candidates, waiting := probeCandidates(t.Context(), ask, masters, servers, unreachable, last)
	require.Equal(t, []Candidate{
		{ID: votes, Server: ServerID(votes, "1"), CaughtUp: true},
		{ID: missed, Server: ServerID(missed, "1"), CaughtUp: true},
		{ID: renewed, Server: ServerID(renewed, "2"), CaughtUp: true},
		{ID: behind, Server: ServerID(behind, "1")},
		{ID: absent},
	}, candidates)
	require.Len(t, waiting, 1)
	require.Contains(t, waiting, absent)
}

func TestApplyStep_RefusesOutdatedPlan(t *testing.T) {
	v, err := openVoter(t, t.TempDir(), replica.OSDisk{})
	require.NoError(t, err)
	defer v.Close()
	add := func(i int) Step { return Step{Action: AddNonvoter, Server: ServerID(identitytest.PeerID(t, i), "1")} }
	waitForLeadership(t, v)
	term, servers := v.raft.CurrentTerm(), v.Servers()

	// Another coordinator deposes this one, which is then elected again.
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("other"), Addr: []byte("other")}
	response := make(chan raft.RPCResponse, 1)
	v.transport.incoming <- raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: header, Term: term + 1}, RespChan: response}
	require.NoError(t, (<-response).Error)
	waitForLeadership(t, v)
	require.ErrorIs(t, v.applyStep(add(2), term, servers), errOutdatedStep)
	require.Equal(t, servers, v.Servers())

	term = v.raft.CurrentTerm()
	require.NoError(t, v.applyStep(add(2), term, servers))
	require.ErrorIs(t, v.applyStep(add(3), term, servers), errOutdatedStep)
	require.Len(t, v.Servers(), 2)
}
