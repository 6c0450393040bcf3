package witness

import (
	"context"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Do implements a witness for the leader's proxy.
func (l *leader) Do(_ context.Context, req Request) (Response, error) {
	var granted bool
	l.state, granted = l.state.Apply(req, false)
	return Response{granted, l.state}, nil
}

// runGuarded sends the proxy's requests for a minute, during which the leader's last entry is not committed. The leader
// still sends heartbeats, which once passed for proof that its disk worked.
func runGuarded(t *testing.T, sync func() error) *leader {
	l := newLeader()
	l.now = time.Now()
	l.advance(t, step)
	guard := &DiskGuard{Witness: l, Sync: sync}
	for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(step) {
		l.ObserveLeader(time.Now(), 5, l.committed)
		for req, isDue := l.Next(time.Now()); isDue; {
			ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
			resp, err := guard.Do(ctx, req.Request)
			cancel()
			if err != nil {
				break
			}
			req, isDue = l.HandleResponse(time.Now(), req, resp)
		}
	}
	return l
}

func TestDiskGuard_KeepsOtherMasterInSyncWhileOwnDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		writes := 0
		l := runGuarded(t, func() error {
			writes++
			<-t.Context().Done()
			return nil
		})
		synctest.Wait()
		require.Equal(t, pair, l.state.InSync)
		require.Equal(t, 1, writes, "a hung disk blocks only one thread")
	})
}

func TestDiskGuard_KeepsOtherMasterInSyncWhileOwnDiskFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.Equal(t, pair, runGuarded(t, func() error { return syscall.EIO }).state.InSync)
	})
}

func TestDiskGuard_LetsMasterWithSlowDiskContinue(t *testing.T) {
	for _, latency := range []time.Duration{0, 700 * time.Millisecond, 1700 * time.Millisecond, 3600 * time.Millisecond, 9 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			l := runGuarded(t, func() error {
				select {
				case <-time.After(latency):
				case <-t.Context().Done():
				}
				return nil
			})
			require.Equal(t, [2]string{masterA}, l.state.InSync, "a write takes %v", latency)
		})
	}
}
