package tiebreaker

import (
	"context"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

type failingDisk struct{}

func (failingDisk) Sync() error { return syscall.EIO }

// askingReplica keeps the function with which the ledger would ask the witness.
type askingReplica struct {
	Replica
	ask func(context.Context, witness.Request) (witness.Response, error)
}

func (r *askingReplica) SetTiebreaker(_ int, ask func(context.Context, witness.Request) (witness.Response, error)) {
	r.ask = ask
}

func TestTiebreaker_LedgerEntersSoloOnlyAfterSyncedWrite(t *testing.T) {
	s := newPairSite(t)
	c, replica := s.controller("m1"), &askingReplica{Replica: s}
	c.Replica = replica
	c.Disk = failingDisk{}
	vote := s.assign("")
	_, err := c.useVote(t.Context(), s.SnapshotOf("m1"), vote)
	require.NoError(t, err)

	lead, err := replica.ask(t.Context(), witness.Request{Op: witness.OpLead, Term: 1})
	require.NoError(t, err)
	require.True(t, lead.Granted)
	_, err = replica.ask(t.Context(), witness.Request{Op: witness.OpEnterSolo, Term: 1, Revision: lead.Revision})
	require.ErrorIs(t, err, syscall.EIO)
}

func TestCanPrepare_WaitsUntilNoFormerMasterVotesInLedger(t *testing.T) {
	s := newPairSite(t)
	s.Join("m2", roles.Worker)
	s.listEtcd()
	snapshot := *s.SnapshotOf("m1")
	// Only this node is online in its snapshot, so it stands for both masters.
	self, _ := snapshot.State.Member(s.ID("m1"))
	snapshot.State.Members = []roles.Member{self, self}
	require.True(t, canPrepare(&snapshot))
	snapshot.Voters = append(snapshot.Voters, s.Identity("m2").ID())
	require.False(t, canPrepare(&snapshot))
}
