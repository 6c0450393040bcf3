package network

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// syncedLedger is a ledger whose last remote sync was a minute ago.
type syncedLedger struct {
	VIPLedger
	follower bool
	err      error
}

func (l syncedLedger) IsCoordinator() bool { return !l.follower }

func (l syncedLedger) LastRemoteSync(context.Context) (time.Time, error) {
	return time.Now().Add(-time.Minute), l.err
}

func TestVIP_CountsLeaseFromLastRenewalOnlyIfThatIsKnown(t *testing.T) {
	for name, c := range map[string]struct {
		raft   syncedLedger
		holder roles.NodeID
		want   time.Duration
	}{
		"the coordinator":       {syncedLedger{}, "other", time.Minute},
		"a deposed coordinator": {syncedLedger{err: ledger.ErrNoQuorum}, "other", 0},
		"a follower":            {syncedLedger{follower: true}, "other", 0},
		"its own lease":         {syncedLedger{}, "self", 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			v := &VIP{Self: "self", Raft: c.raft}
			record := roles.VIP{Holder: c.holder, Fence: 7, Status: roles.VIPHeld}
			v.observeRevocation(t.Context(), record)
			require.Zero(t, v.renewedBy, "%s: a held lease can still be renewed", name)
			record.Status = roles.VIPRevoked
			v.observeRevocation(t.Context(), record)
			time.Sleep(time.Second)
			v.observeRevocation(t.Context(), record)
			require.Equal(t, c.want+time.Second, time.Since(v.renewedBy), name)
		})
	}
}
