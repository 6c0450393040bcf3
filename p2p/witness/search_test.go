package witness_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// These tests visit every state that a small site can reach, and check each against the invariants in
// search_invariants_test.go. A failure prints a shortest history that leads to the violation.
//
// The site has three machines (A, B, C), the ledger, up to two successive tiebreakers (W1, W2), and either etcd or a
// virtual IP. It runs the product's own witness.VoteState, witness.Proxy, witness.DiskGuard, voter.Plan and vip.Voter.
// Raft, the controllers and the planner are restated in the files beside this one, and must be kept in step by hand.
//
// Bounds. A [scenario] has a fixed list of changes, and a [budget] of elections, writes and faults. Within those, the
// steps occur in every order.
//
// Abstractions:
//   - There is no network. Any step may be postponed for ever, which covers every partition and every machine that is
//     off. A follower may get an entry whose acknowledgement never arrives, and a witness a request whose response never
//     does, which covers one-way partitions. Messages to and from a witness can also be overtaken, or arrive twice.
//   - Raft has terms, the comparison of logs, the commit rule and changes of one voter at a time. The masters' votes in
//     an election are one step, and so is the replication of a whole log. There are no non-voters or snapshots.
//   - There is no clock. A proxy's timeouts may pass at any step, and the witness's lease never refuses a vote. A
//     witness that restarts only refuses more, so it needs no step.
//   - A promise for the virtual IP lasts as long as the lease. Package roles/vip tests that with real durations.
//   - Nobody knows who is alive: each change is made whether or not the masters that it needs are reachable.
//   - etcd's members follow the ledger's latest committed state, never that of a deposed coordinator.
//
// Not covered: reads and progress, which the simulation in model_test.go checks for one log; a witness that lies or is
// rolled back; a restore or a reset of etcd; a machine that still runs after it was removed from the site; a fourth machine.

func TestWitnessSearch_FindsNoViolation(t *testing.T) {
	searchAll(t,
		fixedPair.ledgerOnly(budget{elections: 1, writes: 2, delays: 1, restarts: 1}),
		fixedPair.withEtcd(budget{elections: 1, writes: 1, restarts: 1, hungDisks: 1}),
		fixedPair.withVIP(budget{elections: 1, writes: 1}),
		replacement.ledgerOnly(budget{elections: 1, writes: 1}),
		replacement.withEtcd(budget{}),
		loneSurvivor.withEtcd(budget{elections: 1}),
		loneSurvivor.withVIP(budget{elections: 1}),
		lostMasterReturns.ledgerOnly(budget{elections: 1}),
		newWitness.ledgerOnly(budget{elections: 1, lostVoteStates: 1}),
		newWitness.withEtcd(budget{}),
		newWitness.withVIP(budget{flaps: 1}),
		lossWhileRetiring.ledgerOnly(budget{elections: 1}),
		oneToTwo.withEtcd(budget{elections: 1, writes: 1}),
		oneToTwo.withVIP(budget{elections: 1}),
		twoToThree.withEtcd(budget{}),
		lossWhileGrowing.ledgerOnly(budget{elections: 1}),
		strandedThird.ledgerOnly(budget{elections: 1}),
		threeToTwo.withVIP(budget{}),
		threeToOne.withVIP(budget{}),
	)
}

func TestLongWitnessSearch_FindsNoViolation(t *testing.T) {
	searchAll(t,
		replacement.withEtcd(budget{elections: 1}),
		replacement.withVIP(budget{}),
		threeToTwo.withEtcd(budget{elections: 1}),
		threeToTwo.withVIP(budget{elections: 1}),
		twoToThree.withEtcd(budget{elections: 1}),
		fixedPair.ledgerOnly(budget{elections: 1, writes: 3, delays: 1}),
		fixedPair.withEtcd(budget{elections: 1, writes: 2, delays: 1}),
		fixedPair.withEtcd(budget{elections: 2, writes: 1, restarts: 1}),
		newWitness.withEtcd(budget{elections: 1}),
		newWitness.withVIP(budget{elections: 1}),
		oneToThree.withVIP(budget{elections: 1}),
		replacement.ledgerOnly(budget{elections: 2, delays: 1}),
		twoToThree.withVIP(budget{}),
		fixedPair.ledgerOnly(budget{elections: 1, writes: 2, delays: 2}),
		replacement.withVIP(budget{elections: 1}),
		lostMasterReturns.withVIP(budget{}),
		lossWhileRetiring.withVIP(budget{}),
		lossWhileGrowing.withVIP(budget{}),
		strandedThird.withVIP(budget{}),
		threeToOne.withVIP(budget{elections: 1}),
		twoToThreeAndBack.withVIP(budget{}),
		threeToTwoAndBack.withVIP(budget{}),
		twoToOneAndBack.withVIP(budget{}),
	)
}

func searchAll(t *testing.T, scenarios ...scenario) {
	for _, sc := range scenarios {
		t.Run(sc.String(), func(t *testing.T) {
			result := search(sc, ruleNone)
			t.Log(result)
			require.Empty(t, result.violated)
			require.True(t, result.reachedGoal, "no history completes the changes")
		})
	}
}

// Run it with -v to read why each rule exists.
func TestWitnessSearch_NeedsEverySafetyRule(t *testing.T) {
	oneElection := budget{elections: 1}
	oneWrite := budget{elections: 1, writes: 1}
	for _, tc := range []struct {
		broken   rule
		in       scenario
		violates invariant
	}{
		{ruleSyncBeforeSolo, fixedPair.ledgerOnly(budget{writes: 1, hungDisks: 1}), hungDiskYields},
		{ruleProofNeedsVoter, loneSurvivor.ledgerOnly(oneElection), oneWriter},
		{ruleProofBeforeRejoin, fixedPair.ledgerOnly(oneWrite), noLostWrite},
		{ruleSoloPersists, fixedPair.ledgerOnly(budget{elections: 2, writes: 1}), noLostWrite},
		{ruleVoteForInSyncOnly, fixedPair.ledgerOnly(oneWrite), oneWriter},
		{ruleRejectStale, fixedPair.ledgerOnly(budget{elections: 1, writes: 3, delays: 1}), oneWriter},
		{ruleOneSet, fixedPair.withEtcd(oneWrite), oneWriter},
		{ruleRejoinInBothLogs, oneToTwo.withEtcd(oneWrite), oneWriter},
		{ruleNoReturnOnOwnWord, fixedPair.withEtcd(oneWrite), oneWriter},
		{ruleVIPForInSyncOnly, loneSurvivor.withVIP(budget{}), oneHolder},
		{ruleWaitForRetirement, replacement.ledgerOnly(oneElection), oneWriter},
		{ruleWaitForEtcdVoter, oneToTwo.withEtcd(oneWrite), oneWriter},
		{ruleLedgerJoinsFirst, oneToTwo.withEtcd(oneWrite), oneWriter},
		{ruleKeepPairBesideThird, lossWhileGrowing.ledgerOnly(oneElection), oneWriter},
		{ruleRetireBeforeNext, newWitness.ledgerOnly(budget{}), tiebreakerRecorded},
		{ruleWaitForOldVoters, threeToOne.withVIP(budget{}), oneHolder},
	} {
		t.Run(string(tc.broken), func(t *testing.T) {
			result := search(tc.in, tc.broken)
			t.Logf("%v: %v", tc.in, result)
			require.Equal(t, tc.violates, result.violated)
		})
	}
}
