package coordinator

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestLeaseScheduler_GrantsNoLeaseDuringRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := controllertest.NewSingleNodeSite(t)
		time.Sleep(site.FactsSettleDelay)
		b.Publish(func(f *site.Facts) { f.RestartRequest = rollout.RestartRequest{Subject: rollout.Reboot("")} })
		seen := b.Snapshot()
		restore := sitetest.Record(t, roles.KeyRestore, 0, roles.Restore{N: 1, Node: seen.Self, Step: roles.RestoreStarted})
		_, err := b.Ledger.Propose(t.Context(), decisions.Txn{}.If(roles.KeyRestore, 0).Set(roles.KeyRestore, restore.Value))
		require.NoError(t, err)

		r := &LeaseScheduler{Env: controllertest.Env(b.Ledger)}
		_, err = r.Reconcile(t.Context(), seen)
		require.NoError(t, err)
		require.Empty(t, b.Snapshot().RolloutState.Leases)
		_, err = r.Reconcile(t.Context(), b.Snapshot())
		require.NoError(t, err)
		require.Empty(t, b.Snapshot().RolloutState.Leases)
	})
}

func TestLeaseScheduler_PublishesFailedGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := controllertest.NewSingleNodeSite(t)
		time.Sleep(site.FactsSettleDelay)
		b.Publish(func(f *site.Facts) { f.RestartRequest = rollout.RestartRequest{Subject: rollout.Reboot("")} })
		s := b.Snapshot()
		s.Settings.Gates = rollout.Gates{volumeGate} // unreadable without a kubeconfig
		result, err := (&LeaseScheduler{Env: controllertest.Env(b.Ledger)}).Reconcile(t.Context(), s)
		require.NoError(t, err)
		require.Equal(t, condition.WaitingForGate, result.ReportedFacts().Rollout.Gate.Code)
	})
}

// noWorkloads records how many leases exist at each assessment.
type noWorkloads struct{ leasesSeen []int }

func (w *noWorkloads) Assess(_ context.Context, _ *site.Snapshot, in rollout.Input) rollout.Assessment {
	w.leasesSeen = append(w.leasesSeen, len(in.State.Leases))
	return rollout.Assessment{}
}

func TestLeaseScheduler_AssessesWorkloadsBetweenALeaseAndItsCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := controllertest.NewSingleNodeSite(t)
		time.Sleep(site.FactsSettleDelay)
		workloads := &noWorkloads{}
		r := &LeaseScheduler{Env: controllertest.Env(b.Ledger), Workloads: workloads}
		reconcile := func(subject rollout.Subject) int {
			b.Publish(func(f *site.Facts) { f.RestartRequest = rollout.RestartRequest{Subject: subject} })
			_, err := r.Reconcile(t.Context(), b.Snapshot())
			require.NoError(t, err)
			return len(b.Snapshot().RolloutState.Leases)
		}
		require.Equal(t, 1, reconcile(rollout.Reboot("a")))
		require.Equal(t, 0, reconcile(rollout.Reboot("b")), "the obsolete lease is released first")
		require.Equal(t, 1, reconcile(rollout.Reboot("b")))
		require.Equal(t, []int{0, 1, 0}, workloads.leasesSeen)
	})
}
