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
)

func TestVoterPlan_NeverLosesQuorum(t *testing.T) {
	var ids []peer.ID
	for i := range 4 {
		ids = append(ids, identitytest.PeerID(t, i))
	}
	server := func(i int, suffrage raft.ServerSuffrage) raft.Server {
		return raft.Server{ID: ServerID(ids[i], "1"), Suffrage: suffrage}
	}
	candidate := func(i int, caughtUp bool) Candidate {
		return Candidate{ID: ids[i], Server: ServerID(ids[i], "1"), CaughtUp: caughtUp}
	}
	three := []raft.Server{server(0, raft.Voter), server(1, raft.Voter), server(2, raft.Voter)}
	self := three[0].ID
	none := map[raft.ServerID]time.Time{}
	dead := map[raft.ServerID]time.Time{three[2].ID: {}}
	ab := []Candidate{candidate(0, true), candidate(1, true)}

	plan := func(servers []raft.Server, c []Candidate, unreachable map[raft.ServerID]time.Time) Step {
		return Plan(servers, self, c, unreachable, Candidate{})
	}
	step := plan(three, append(ab, candidate(3, false)), dead)
	require.Equal(t, AddNonvoter, step.Action, "the successor joins as a non-voter first")
	withD := append(three[:3:3], server(3, raft.Nonvoter))
	step = plan(withD, append(ab, candidate(3, false)), dead)
	require.Equal(t, NoChange, step.Action, "no voter is removed before the successor has caught up")
	step = plan(withD, append(ab, candidate(3, true)), dead)
	require.Equal(t, Step{Action: Remove, Server: three[2].ID, Waiting: step.Waiting}, step)
	step = plan([]raft.Server{three[0], three[1], withD[3]}, append(ab, candidate(3, true)), none)
	require.Equal(t, Promote, step.Action)
	step = plan(withD, append(ab, candidate(3, true)), none)
	require.Equal(t, Step{Action: Promote, Server: withD[3].ID, Waiting: step.Waiting}, step,
		"one that lives votes until another one does")
	four := append(three[:3:3], server(3, raft.Voter))
	step = plan(four, append(ab, candidate(3, true)), none)
	require.Equal(t, Step{Action: Remove, Server: three[2].ID, Waiting: step.Waiting}, step)
	step = plan(three, append(ab, Candidate{ID: ids[3]}), dead)
	require.Equal(t, NoChange, step.Action, "the dead voter stays until a successor exists")
	step = plan(three, ab, map[raft.ServerID]time.Time{three[1].ID: {}})
	require.Equal(t, NoChange, step.Action, "a live voter that quorum needs stays")
	require.Contains(t, step.Waiting, ids[2])
	step = plan(three, []Candidate{candidate(1, true), candidate(2, true)}, none)
	require.Equal(t, TransferLeadership, step.Action, "a departing coordinator transfers leadership first")
}

// No heartbeat has failed yet, as just after an election.
func TestPlanVerified_KeepsVotesThatQuorumNeeds(t *testing.T) {
	var masters []raft.Server
	var candidates []Candidate
	for i := range 3 {
		id := identitytest.PeerID(t, i)
		masters = append(masters, raft.Server{ID: ServerID(id, "1"), Suffrage: raft.Voter})
		candidates = append(candidates, Candidate{ID: id, Server: ServerID(id, "1"), CaughtUp: true})
	}
	tiebreaker := raft.Server{ID: tiebreakerID(1), Suffrage: raft.Voter}
	withTiebreaker := []raft.Server{masters[0], masters[1], tiebreaker}
	lost := func(_ context.Context, id peer.ID) (hello, error) {
		if id == candidates[1].ID {
			return hello{}, errors.New("no route to host")
		}
		return hello{Server: string(ServerID(id, "1"))}, nil
	}
	live := func(_ context.Context, id peer.ID) (hello, error) {
		return hello{Server: string(ServerID(id, "1"))}, nil
	}

	for name, c := range map[string]struct {
		servers    []raft.Server
		candidates []Candidate
		probe      func(context.Context, peer.ID) (hello, error)
		removed    raft.ServerID
	}{
		"a lost master leaves before the tiebreaker":        {withTiebreaker, candidates[:1], lost, masters[1].ID},
		"an unresponsive tiebreaker leaves before a master": {withTiebreaker, candidates[:1], live, tiebreaker.ID},
		"a live master stays while another is lost":         {masters, candidates[:2], lost, ""},
		"a live master leaves while all are reachable":      {masters, candidates[:2], live, masters[2].ID},
	} {
		step := planVerified(t.Context(), c.probe, c.servers, masters[0].ID, c.candidates, nil, Candidate{})
		require.Equal(t, c.removed, step.Server, name)
	}
}
