package memory

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func gcMetric(name string) uint64 {
	sample := []metrics.Sample{{Name: "/gc/" + name}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

func TestRaiseInitialHeap_DefersOnlyFirstCollection(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	usual := func() bool { return gcMetric("gogc:percent") == 100 }
	for _, c := range []struct {
		what, gogc string
		live       int
		putsOff    bool
	}{
		{"a process that has just begun", "", 0, true},
		{"one that has worked a little", "", initialHeapSize / 4, true},
		{"one whose heap is large already", "", initialHeapSize, false},
		{"the environment wins", "100", 0, false},
	} {
		t.Setenv("GOGC", c.gogc)
		live := make([]byte, c.live)
		runtime.GC()
		RaiseInitialHeap()
		require.Equal(t, c.putsOff, !usual(), c.what)
		if c.putsOff {
			require.LessOrEqual(t, gcMetric("heap/goal:bytes"), uint64(initialHeapSize), c.what)
		}
		runtime.GC()
		require.Eventually(t, usual, time.Minute, time.Millisecond, c.what)
		runtime.KeepAlive(live)
	}
}
