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

// homePods are pods that come back to this machine.
type homePods struct{ back int }

func (*homePods) Leave(context.Context, *site.Snapshot, *time.Time) string { return "" }

func (p *homePods) Return(context.Context, *site.Snapshot) error {
	p.back++
	return nil
}

func TestAMachineThatDoesNotRestartGivesItsTurnBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turn := rollout.Lease{Fence: 3, Kind: rollout.KindReboot, Started: true}
		now := &site.Snapshot{Self: "a", RolloutState: rollout.State{Leases: map[string]rollout.Lease{"a": turn}}}
		w := OpenWish(t.TempDir(), func() rollout.Lease { return turn }, func() {})
		require.NoError(t, w.Ask("", false))
		_, err := w.renew(wish{Fence: 3})
		require.NoError(t, err)
		events, pods, failure := 0, &homePods{}, errors.New("operation inhibited by backup")
		r := Reboot{
			Wish: w, Event: func(string, string, string) { events++ }, Log: slog.New(slog.DiscardHandler),
			Departure: Departure{Pods: pods, Restart: func(context.Context) error { return failure }},
		}
		for range 2 {
			_, err = r.Run(t.Context(), now)
			require.ErrorIs(t, err, failure, "it is tried again")
			_, ends := w.Facts()
			require.EqualValues(t, 3, ends, "others wait")
			time.Sleep(restartPatience / 2)
		}
		for range 2 {
			waiting, err := r.Run(t.Context(), now)
			require.NoError(t, err)
			require.Contains(t, waiting[0], "this machine does not restart: operation inhibited by backup")
		}
		wish, ends := w.Facts()
		require.Empty(t, wish.Kind)
		require.Zero(t, ends)
		require.Equal(t, 1, pods.back)
		require.Equal(t, 2, events, "that it restarts, and that it does not")
	})
}
