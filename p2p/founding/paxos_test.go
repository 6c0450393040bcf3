package founding

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLastVote_ReturnsVoteOnHighestBallot(t *testing.T) {
	d := newProposal(Ballot{3, "A"})
	require.Nil(t, d.lastVote())
	d.prepared["A"] = nil
	require.Nil(t, d.lastVote(), "free to choose")
	d.prepared["B"] = &acceptance{Ballot: Ballot{2, "B"}}
	d.prepared["C"] = &acceptance{Ballot: Ballot{}, Commit: true}
	require.Equal(t, Ballot{2, "B"}, d.lastVote().Ballot)
}
