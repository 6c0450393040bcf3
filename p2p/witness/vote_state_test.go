package witness

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The masters of most tests, and a third node.
const masterA, masterB, masterC = "a", "b", "c"

var pair = [2]string{masterA, masterB}

// ledgerRequest returns a request about the ledger.
func ledgerRequest(op Op, from string, term, revision uint64) Request {
	return Request{Op: op, From: from, Term: term, Revision: revision}
}

func etcdRequest(op Op, from string, term, revision uint64) Request {
	return Request{Op: op, Log: LogEtcd, From: from, Term: term, Revision: revision}
}

// stateOf returns a state whose in-sync set follows from the votes: only master A is ever solo.
func stateOf(revision uint64, ledger, etcd Vote) VoteState {
	s := VoteState{Revision: revision, Masters: pair, InSync: pair, Votes: [2]Vote{ledger, etcd}}
	if ledger.Solo || etcd.Solo {
		s.InSync = [2]string{masterA}
	}
	return s
}

func TestVoteState_AppliesRequests(t *testing.T) {
	const a, b = masterA, masterB
	ledger, etcd := ledgerRequest, etcdRequest
	leads, solo, otherLeads := Vote{5, a, false}, Vote{5, a, true}, Vote{9, b, false}
	together, ledgerSolo, bothSolo := stateOf(7, leads, otherLeads), stateOf(7, solo, otherLeads), stateOf(7, solo, solo)
	invalid := together
	invalid.Invalid = true
	for name, test := range map[string]struct {
		state VoteState
		Request
		leased  bool
		granted bool
		want    VoteState
	}{
		"a vote in a newer term":                   {together, ledger(OpVote, b, 6, 0), false, true, stateOf(8, Vote{6, b, false}, otherLeads)},
		"the same vote again":                      {together, ledger(OpVote, a, 5, 0), false, true, together},
		"one vote in a term":                       {together, ledger(OpVote, b, 5, 0), false, false, together},
		"no vote in an old term":                   {together, ledger(OpVote, b, 4, 0), false, false, together},
		"each log has its own term":                {together, etcd(OpVote, a, 6, 0), false, false, together},
		"no vote during another's lease":           {together, ledger(OpVote, b, 6, 0), true, false, together},
		"no vote for a third node":                 {together, ledger(OpVote, masterC, 6, 0), false, false, together},
		"no vote for nobody":                       {ledgerSolo, ledger(OpVote, "", 6, 0), false, false, ledgerSolo},
		"no vote outside the set":                  {ledgerSolo, ledger(OpVote, b, 6, 0), false, false, ledgerSolo},
		"no vote outside the set in the other log": {ledgerSolo, etcd(OpVote, b, 10, 0), false, false, ledgerSolo},
		"a vote for the solo master":               {ledgerSolo, ledger(OpVote, a, 6, 0), false, true, stateOf(8, Vote{6, a, true}, otherLeads)},
		"a pre-vote":                               {together, ledger(OpPreVote, b, 6, 0), false, true, together},
		"no pre-vote in the same term":             {together, ledger(OpPreVote, a, 5, 0), false, false, together},
		"no pre-vote during another's lease":       {together, ledger(OpPreVote, b, 6, 0), true, false, together},
		"no pre-vote outside the set":              {ledgerSolo, ledger(OpPreVote, b, 6, 0), false, false, ledgerSolo},
		"the leader's lease":                       {together, ledger(OpLead, a, 5, 7), false, true, together},
		"no lease without the vote":                {together, ledger(OpLead, b, 5, 0), false, false, together},
		"no lease for a former leader":             {together, ledger(OpLead, b, 4, 0), false, false, together},
		"no lease for a leader outside the set":    {ledgerSolo, etcd(OpLead, b, 9, 7), false, false, ledgerSolo},
		"a leader that the other master elected":   {together, ledger(OpLead, b, 6, 0), true, true, stateOf(8, Vote{6, b, false}, otherLeads)},
		"no return to the set on its own word":     {ledgerSolo, ledger(OpLead, b, 6, 7), false, false, ledgerSolo},
		"a solo master stays so when re-elected":   {ledgerSolo, ledger(OpLead, a, 6, 7), false, true, stateOf(8, Vote{6, a, true}, otherLeads)},
		"the leader shrinks the set":               {together, ledger(OpEnterSolo, a, 5, 7), false, true, stateOf(8, solo, otherLeads)},
		"a repetition invalidates a late exit":     {ledgerSolo, ledger(OpEnterSolo, a, 5, 7), false, true, stateOf(8, solo, otherLeads)},
		"the other log cannot take the other side": {ledgerSolo, etcd(OpEnterSolo, b, 9, 7), false, false, ledgerSolo},
		"a former leader cannot shrink the set":    {together, ledger(OpEnterSolo, a, 4, 7), false, false, together},
		"a late request cannot shrink the set":     {together, ledger(OpEnterSolo, a, 5, 6), false, false, together},
		"the other master has both logs":           {ledgerSolo, ledger(OpExitSolo, a, 5, 7), false, true, stateOf(8, leads, otherLeads)},
		"the other master has only one log":        {bothSolo, ledger(OpExitSolo, a, 5, 7), false, true, stateOf(8, leads, solo)},
		"a late exit":                              {ledgerSolo, ledger(OpExitSolo, a, 5, 6), false, false, ledgerSolo},
		"an exit by the other master":              {ledgerSolo, etcd(OpExitSolo, b, 9, 7), false, false, ledgerSolo},
		"a newer revision reveals a rollback":      {together, ledger(OpLead, a, 5, 8), false, false, invalid},
		"an invalid state grants nothing":          {invalid, ledger(OpVote, a, 6, 0), false, false, invalid},
		"an empty state grants nothing":            {VoteState{}, ledger(OpVote, a, 1, 0), false, false, VoteState{}},
		"an unknown operation":                     {together, ledger("resign", a, 5, 7), false, false, together},
		"an unknown log":                           {together, Request{Op: OpVote, Log: 2, From: a, Term: 6}, false, false, together},
	} {
		t.Run(name, func(t *testing.T) {
			next, granted := test.state.Apply(test.Request, test.leased)
			require.Equal(t, test.granted, granted)
			require.Equal(t, test.want, next)
		})
	}
}
