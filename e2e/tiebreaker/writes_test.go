package tiebreaker

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
)

// workload continuously writes to and reads from both machines.
type workload struct {
	*site
	stop context.CancelFunc
	wg   sync.WaitGroup

	mu         sync.Mutex
	keys       map[int64]string // acknowledged keys, by revision
	newest     int64
	violations []string // stale reads and conflicting writes
	lastAck    time.Time
	reads      int
}

// writersPerMachine is the number of concurrent writers per machine. Each waits writeInterval between writes.
const (
	writersPerMachine = 3
	writeInterval     = 30 * time.Millisecond
)

func (s *site) startWorkload() *workload {
	ctx, stop := context.WithCancel(context.Background())
	w := &workload{site: s, stop: stop, keys: map[int64]string{}}
	s.Cleanup(w.close)
	for _, m := range s.machines {
		for i := range writersPerMachine {
			w.wg.Go(func() { w.writeTo(ctx, m, fmt.Sprintf("%s%d", m.name, i)) })
		}
		w.wg.Go(func() { w.readFrom(ctx, m) })
	}
	return w
}

func (w *workload) close() {
	w.stop()
	w.wg.Wait()
}

func (w *workload) writeTo(ctx context.Context, m *machine, writer string) {
	c := newClient(w.TB, m)
	for i := 0; ctx.Err() == nil; i++ {
		key, start := fmt.Sprintf("w/%s/%d", writer, i), time.Now()
		if revision, err := c.put(key, ""); err == nil {
			w.recordAck(key, revision, start)
		}
		time.Sleep(writeInterval)
	}
}

func (w *workload) recordAck(key string, revision int64, start time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if other, taken := w.keys[revision]; taken {
		w.violations = append(w.violations, fmt.Sprintf("two writers: revision %d is %s and %s", revision, other, key))
	}
	w.keys[revision] = key
	w.newest = max(w.newest, revision)
	if start.After(w.lastAck) {
		w.lastAck = start
	}
}

func (w *workload) readFrom(ctx context.Context, m *machine) {
	c := newClient(w.TB, m)
	for ctx.Err() == nil {
		w.mu.Lock()
		newest := w.newest
		w.mu.Unlock()
		if revision, err := c.revision(); err == nil {
			w.mu.Lock()
			if w.reads++; revision < newest {
				w.violations = append(w.violations, fmt.Sprintf("old read: %s answered as of %d, and %d was acknowledged before", m.name, revision, newest))
			}
			w.mu.Unlock()
		}
		time.Sleep(writeInterval)
	}
}

// waitForWrite waits until a write that started after event is acknowledged.
func (w *workload) waitForWrite(event time.Time) {
	w.Helper()
	eventually(w.TB, 2*time.Minute, "writes go on", func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if !w.lastAck.After(event) {
			return fmt.Errorf("the last was acknowledged %s before", event.Sub(w.lastAck))
		}
		return nil
	})
}

// verify stops the workload, checks that both machines have every acknowledged write and that there were no violations,
// and returns a summary.
func (w *workload) verify() string {
	w.Helper()
	w.close()
	for _, m := range w.machines {
		var present map[string]bool
		eventually(w.TB, time.Minute, "read all of "+m.name, func() (err error) {
			present, err = newClient(w.TB, m).keys("w/", w.newest)
			return err
		})
		for revision, key := range w.keys {
			require.True(w.TB, present[key], "%s lacks %s, which was acknowledged as revision %d", m.name, key, revision)
		}
	}
	require.Empty(w.TB, strings.Join(w.violations[:min(len(w.violations), 10)], "\n"))
	return fmt.Sprintf("0 of %d acknowledged writes lost, 0 of %d reads stale, and no split brain", len(w.keys), w.reads)
}

// requireSameHash checks that both machines have the same data at one revision.
func (w *workload) requireSameHash() {
	w.Helper()
	a, b := newClient(w.TB, w.machines[0]), newClient(w.TB, w.machines[1])
	eventually(w.TB, time.Minute, "both machines have the same", func() error {
		revision, err := a.revision()
		if err != nil {
			return err
		}
		if _, err := b.revision(); err != nil { // waits for b to catch up
			return err
		}
		one, err := a.hash(revision)
		if err != nil {
			return err
		}
		other, err := b.hash(revision)
		if err == nil {
			require.Equal(w.TB, one, other, "at revision %d", revision)
		}
		return err
	})
}
