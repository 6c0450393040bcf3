package tiebreaker

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A site grows from one machine to two and shrinks again. The tiebreaker is added first and removed last, so that
// quorum never depends on both machines.
func TestLongTwoNodeEtcd_GrowsAndShrinksWithoutDataLoss(t *testing.T) {
	s := newSingleMachineSite(t)
	a, b := s.machines[0], s.machines[1]
	w := startSerialWriter(a)
	s.addTiebreaker()
	a.startProxy()
	a.changeMember(cmdPromote, s.tiebreakerID)
	t.Logf("the third member votes; no write for %s at most", w.takeMaxGap())

	b.startEtcd(a.ip)
	b.startProxy()
	eventually(t, time.Minute, "the second member", func() error { _, err := newClient(t, b).put("first", ""); return err })
	s.waitForRedundancy()
	t.Logf("the second machine votes; no write for %s at most", w.takeMaxGap())

	all := s.startWorkload()
	for _, leader := range []bool{true, false} {
		t.Logf("a power cut; writes went on after %s", powerCut.measure(all, leader))
	}
	all.close()
	t.Log(all.verify())
	w.takeMaxGap()

	id, err := newClient(t, b).id()
	require.NoError(t, err)
	b.stopEtcd()
	a.changeMember(cmdRemove, fmt.Sprintf("%x", id))
	t.Logf("the second machine is gone; no write for %s at most", w.takeMaxGap())
	a.changeMember(cmdRemove, s.tiebreakerID)
	require.NoError(t, a.proxy.Process.Kill())
	_ = a.proxy.Wait()
	a.proxy = nil
	time.Sleep(2 * time.Second)
	t.Logf("the third member is gone; no write for %s at most", w.takeMaxGap())
	_, err = newClient(t, a).put("last", "")
	require.NoError(t, err)
	w.requireNoLoss()
}

// serialWriter writes keys sequentially to one machine.
type serialWriter struct {
	*machine
	mu    sync.Mutex
	acked []string
	last  time.Time
	gap   time.Duration
	stop  chan struct{}
	wg    sync.WaitGroup
}

func startSerialWriter(m *machine) *serialWriter {
	w := &serialWriter{machine: m, last: time.Now(), stop: make(chan struct{})}
	w.wg.Go(func() {
		for i := 0; ; i++ {
			key := fmt.Sprintf("s/%d", i)
			_, err := newClient(m.TB, m).put(key, "")
			w.mu.Lock()
			if now := time.Now(); err == nil {
				w.acked, w.gap, w.last = append(w.acked, key), max(w.gap, now.Sub(w.last)), now
			}
			w.mu.Unlock()
			select {
			case <-w.stop:
				return
			case <-time.After(writeInterval):
			}
		}
	})
	m.Cleanup(w.close)
	return w
}

func (w *serialWriter) close() {
	select {
	case <-w.stop:
	default:
		close(w.stop)
	}
	w.wg.Wait()
}

// takeMaxGap returns the longest time without an acknowledged write since the previous call.
func (w *serialWriter) takeMaxGap() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	gap := max(w.gap, time.Since(w.last))
	w.gap = 0
	return gap
}

func (w *serialWriter) requireNoLoss() {
	w.close()
	c := newClient(w.TB, w.machine)
	revision, err := c.revision()
	require.NoError(w, err)
	present, err := c.keys("s/", revision)
	require.NoError(w, err)
	for _, key := range w.acked {
		require.True(w, present[key], "%s was acknowledged", key)
	}
	w.Logf("all of %d acknowledged writes are there", len(w.acked))
}
