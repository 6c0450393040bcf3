package witness_test

import "github.com/muster-edge/muster/p2p/witness"

// rule is a safety rule. A test disables each in turn, and the simulation or the search must find a violation.
type rule string

const (
	ruleNone rule = ""

	// The proxy and its callers.
	ruleAckReplicatedOnly rule = "the tiebreaker acknowledges only what both masters have"
	ruleLeaseForReads     rule = "the tiebreaker answers heartbeats only with a lease"
	ruleSyncBeforeSolo    rule = "a master shrinks the set only after a synced write"
	ruleProofNeedsVoter   rule = "a commit proves nothing once the tiebreaker has left the voters"

	// The witness.
	ruleProofBeforeRejoin rule = "solo mode lasts until the other master has helped to commit a new entry"
	ruleSoloPersists      rule = "solo mode outlasts an election"
	ruleVoteForInSyncOnly rule = "only an in-sync master gets the vote"
	ruleRejectStale       rule = "a late request does not change the set"
	ruleOneSet            rule = "both logs share one in-sync set"
	ruleRejoinInBothLogs  rule = "a master is in sync again only with both logs"
	ruleNoReturnOnOwnWord rule = "a master does not return to the set because it leads"
	ruleVIPForInSyncOnly  rule = "only an in-sync master gets the virtual IP"

	// The changes of voters.
	ruleWaitForRetirement   rule = "a new master waits until the former tiebreaker is gone"
	ruleWaitForEtcdVoter    rule = "a second master waits until the tiebreaker votes in etcd"
	ruleKeepPairBesideThird rule = "no master of the pair is removed beside a third"
	ruleRetireBeforeNext    rule = "a tiebreaker retires before the next is recorded"
	ruleLedgerJoinsFirst    rule = "a tiebreaker joins the ledger first"
	ruleWaitForOldVoters    rule = "no change of the virtual IP's voters is forced while most of the old ones have missed it"
)

// applyWithout is [witness.VoteState.Apply], with one of the witness's rules disabled.
func applyWithout(broken rule, s witness.VoteState, req witness.Request, leased bool) (witness.VoteState, bool) {
	vote := &s.Votes[req.Log]
	endSolo := func() {
		if vote.Solo {
			vote.Solo = false
			s.InSync = s.Masters
			s.Revision++
		}
	}
	isLead := req.Op == witness.OpLead && req.Term >= vote.Term
	switch {
	case broken == ruleRejectStale:
		req.Revision = max(req.Revision, s.Revision)
	case broken == ruleOneSet && vote.Solo:
		s.InSync = [2]string{vote.For}
	case broken == ruleOneSet:
		s.InSync = s.Masters
	case broken == ruleProofBeforeRejoin && isLead && s.IsInSync(req.From):
		endSolo()
	case broken == ruleSoloPersists && isLead && req.Term > vote.Term:
		endSolo()
	case broken == ruleNoReturnOnOwnWord && isLead && !s.IsInSync(req.From):
		vote.Solo = false
		s.InSync = s.Masters
	case broken == ruleVoteForInSyncOnly && (req.Op == witness.OpVote || req.Op == witness.OpPreVote):
		s.InSync = s.Masters
	}
	next, granted := s.Apply(req, leased)
	if broken == ruleRejoinInBothLogs && granted && req.Op == witness.OpExitSolo {
		next.InSync = next.Masters
	}
	return next, granted
}
