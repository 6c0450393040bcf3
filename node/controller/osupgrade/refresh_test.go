package osupgrade

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/upgrade"
)

func (r *fixture) Refresh(context.Context, upgrade.Options) error {
	r.refreshed = append(r.refreshed, r.boot.Image)
	return r.refreshError
}

func TestRefresher_WaitsForHealthyImageAndFinishedRollout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t)
		var refresher *Refresher
		after := func(d time.Duration) condition.List {
			if refresher == nil || refresher.Assessor != r.assessor {
				refresher = &Refresher{Assessor: r.assessor, Slots: r}
			}
			_, err := refresher.Reconcile(t.Context(), r.rig.Snapshot())
			require.NoError(t, err)
			time.Sleep(d)
			result, err := refresher.Reconcile(t.Context(), r.rig.Snapshot())
			require.NoError(t, err)
			return result.Conditions
		}
		after(time.Hour)
		require.Empty(t, r.refreshed, "the node has not been healthy in this boot")

		r.advance()
		r.decide(target)
		r.runUntil("v2 is good", func() bool { return r.good[v2] })
		after(time.Hour)
		require.Empty(t, r.refreshed, "the rollout is not done")

		r.runUntil("the rollout is done", func() bool { return isRolloutDone(r.rig.Snapshot()) })
		after(defaultRefreshAfter / 2)
		require.Empty(t, r.refreshed)
		r.refreshError = upgrade.ErrNoSpace
		require.True(t, after(defaultRefreshAfter).Has(condition.BootRefreshFailed))
		require.True(t, after(time.Hour).Has(condition.BootRefreshFailed))
		require.Equal(t, []string{v2}, r.refreshed)
		r.refreshError = nil
		require.Empty(t, after(refreshRetryInterval))
	})
}
