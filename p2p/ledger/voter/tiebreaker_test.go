package voter

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/p2p/witness"
)

// Another number is another voter, which must not get this one's votes.
func TestWitness_AnswersOnlyForItsTiebreaker(t *testing.T) {
	var w Witness
	_, err := w.query(t.Context(), 1, witness.Request{})
	require.Error(t, err)
	w.Set(2, func(context.Context, witness.Request) (witness.Response, error) { return witness.Response{}, nil })
	_, err = w.query(t.Context(), 1, witness.Request{})
	require.Error(t, err)
	_, err = w.query(t.Context(), 2, witness.Request{})
	require.NoError(t, err)
}

// The proxy takes a commit without its own acknowledgement as proof that the other master has the entry. After the
// tiebreaker's removal that is false, and would return a former master to the in-sync set.
func TestTiebreaker_LearnsOfNoCommitAfterItsRemoval(t *testing.T) {
	v, err := openVoter(t, t.TempDir(), replica.OSDisk{})
	require.NoError(t, err)
	defer v.Close()
	waitForLeadership(t, v)
	term := v.raft.CurrentTerm()
	tb, _ := v.transport.tiebreakerFor(tiebreakerID(1))
	knownCommit := func() uint64 {
		tb.canAck(term, 0)
		tb.poll()
		tb.mu.Lock()
		defer tb.mu.Unlock()
		return tb.proxy.AckIndex()
	}
	require.NoError(t, v.applyStep(Step{Action: AddNonvoter, Server: tb.id}, term, v.Servers()))
	before := v.raft.CommitIndex()
	require.Equal(t, before, knownCommit())

	require.NoError(t, v.applyStep(Step{Action: Remove, Server: tb.id}, term, v.Servers()))
	require.Greater(t, v.raft.CommitIndex(), before)
	require.Equal(t, before, knownCommit())
}

// An answer would let a leader that is cut off confirm reads, although the other master may have been elected.
func TestTiebreaker_AnswersNoHeartbeatWithoutLease(t *testing.T) {
	v, err := openVoter(t, t.TempDir(), replica.OSDisk{})
	require.NoError(t, err)
	defer v.Close()
	waitForLeadership(t, v)
	term := v.raft.CurrentTerm()
	tb, _ := v.transport.tiebreakerFor(tiebreakerID(1))
	require.NoError(t, v.applyStep(Step{Action: AddNonvoter, Server: tb.id}, term, v.Servers()))
	require.True(t, v.transport.isLeaderWith(tb.id, term))
	require.False(t, tb.canAck(term, 0), "no witness has granted a lease")
}
