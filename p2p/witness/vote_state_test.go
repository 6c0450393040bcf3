package witness

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVoteState_AppliesRequests(t *testing.T) {
	const a, b = 1, 2
	isLeader := VoteState{Revision: 7, Term: 5, Vote: a}
	alone := VoteState{Revision: 7, Term: 5, Vote: a, SoloVoter: a}
	for name, test := range map[string]struct {
		ballot VoteState
		Request
		leased  bool
		granted bool
		want    VoteState
	}{
		"a vote in a newer term":                        {isLeader, Request{OpVote, b, 6, 0}, false, true, VoteState{Revision: 8, Term: 6, Vote: b}},
		"the same vote again":                           {isLeader, Request{OpVote, a, 5, 0}, false, true, isLeader},
		"one vote in a term":                            {isLeader, Request{OpVote, b, 5, 0}, false, false, isLeader},
		"no vote in an old term":                        {isLeader, Request{OpVote, b, 4, 0}, false, false, isLeader},
		"no vote while another one has the lease":       {isLeader, Request{OpVote, b, 6, 0}, true, false, isLeader},
		"no vote while another one is alone":            {alone, Request{OpVote, b, 6, 0}, false, false, alone},
		"a vote for the one that is alone":              {alone, Request{OpVote, a, 6, 0}, false, true, VoteState{8, 6, a, a, false, 0}},
		"to ask whether there would be a vote":          {isLeader, Request{OpPreVote, b, 6, 0}, false, true, isLeader},
		"there would be none in the same term":          {isLeader, Request{OpPreVote, a, 5, 0}, false, false, isLeader},
		"there would be none with another one's lease":  {isLeader, Request{OpPreVote, b, 6, 0}, true, false, isLeader},
		"there would be none while another is alone":    {alone, Request{OpPreVote, b, 6, 0}, false, false, alone},
		"the leader's lease":                            {isLeader, Request{OpLead, a, 5, 7}, false, true, isLeader},
		"no lease for who has no vote":                  {isLeader, Request{OpLead, b, 5, 0}, false, false, isLeader},
		"no lease for who led before":                   {isLeader, Request{OpLead, b, 4, 0}, false, false, isLeader},
		"the other machine elected a leader":            {isLeader, Request{OpLead, b, 6, 0}, true, true, VoteState{Revision: 8, Term: 6, Vote: b}},
		"the one that was alone elected the other":      {alone, Request{OpLead, b, 6, 0}, true, true, VoteState{Revision: 8, Term: 6, Vote: b}},
		"elected again, the one that is alone stays so": {alone, Request{OpLead, a, 6, 7}, false, true, VoteState{8, 6, a, a, false, 0}},
		"the leader goes on alone":                      {isLeader, Request{OpEnterSolo, a, 5, 7}, false, true, VoteState{8, 5, a, a, false, 0}},
		"it says so again, which voids a Together":      {alone, Request{OpEnterSolo, a, 5, 7}, false, true, VoteState{8, 5, a, a, false, 0}},
		"nobody else goes on alone":                     {alone, Request{OpEnterSolo, b, 5, 7}, false, false, alone},
		"who leads no more does not go on alone":        {isLeader, Request{OpEnterSolo, a, 4, 7}, false, false, isLeader},
		"a late question to go on alone":                {isLeader, Request{OpEnterSolo, a, 5, 6}, false, false, isLeader},
		"both have everything again":                    {alone, Request{OpExitSolo, a, 5, 7}, false, true, VoteState{Revision: 8, Term: 5, Vote: a}},
		"a late word that both have everything":         {alone, Request{OpExitSolo, a, 5, 6}, false, false, alone},
		"the other one does not say so":                 {alone, Request{OpExitSolo, b, 5, 7}, false, false, alone},
		"who knows more than the ballot voids it":       {isLeader, Request{OpLead, a, 5, 8}, false, false, VoteState{7, 5, a, 0, true, 0}},
		"a void ballot grants nothing":                  {VoteState{Invalid: true}, Request{OpVote, a, 1, 0}, false, false, VoteState{Invalid: true}},
		"nobody is no candidate":                        {VoteState{}, Request{OpVote, 0, 1, 0}, false, false, VoteState{}},
		"a question of a later version":                 {isLeader, Request{"resign", a, 5, 7}, false, false, isLeader},
	} {
		t.Run(name, func(t *testing.T) {
			next, granted := test.ballot.Apply(test.Request, test.leased)
			require.Equal(t, test.granted, granted)
			require.Equal(t, test.want, next)
		})
	}
}
