package restart

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakeDrainer are pods that come back to this machine.
type fakeDrainer struct{ uncordoned int }

func (*fakeDrainer) Drain(context.Context, *site.Snapshot, *time.Time) string { return "" }

func (p *fakeDrainer) Uncordon(context.Context, *site.Snapshot) error {
	p.uncordoned++
	return nil
}

func TestAMachineThatDoesNotRestartGivesItsTurnBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lease := rollout.Lease{Fence: 3, Subject: rollout.Reboot(""), Started: true}
		now := &site.Snapshot{Self: "a", RolloutState: rollout.State{Leases: map[string]rollout.Lease{"a": lease}}}
		w := OpenRequestStore(t.TempDir(), func() rollout.Lease { return lease }, func() {})
		require.NoError(t, w.Request("", false))
		_, err := w.update(request{Fence: 3})
		require.NoError(t, err)
		events, pods, failure := 0, &fakeDrainer{}, errors.New("operation inhibited by backup")
		r := RebootController{
			Requests: w, Event: func(string, string, string) { events++ }, Log: slog.New(slog.DiscardHandler),
			Sequence: Sequence{Pods: pods, Restart: func(context.Context) error { return failure }},
		}
		for range 2 {
			_, err = r.Run(t.Context(), now)
			require.ErrorIs(t, err, failure, "it is tried again")
			_, rebootFence := w.Facts()
			require.EqualValues(t, 3, rebootFence, "others wait")
			time.Sleep(rebootRetryTimeout / 2)
		}
		for range 2 {
			waiting, err := r.Run(t.Context(), now)
			require.NoError(t, err)
			require.Contains(t, waiting[0], "this machine does not restart: operation inhibited by backup")
		}
		request, rebootFence := w.Facts()
		require.Empty(t, request.Kind)
		require.Zero(t, rebootFence)
		require.Equal(t, 1, pods.uncordoned)
		require.Equal(t, 2, events, "that it restarts, and that it does not")
	})
}
