package memory

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// initialHeapSize is in bytes. Go's default is 4 MB.
const initialHeapSize = 32 << 20

// RaiseInitialHeap lets the heap of a short-lived process grow to 32 MB before the next garbage collection. Later
// collections are unaffected. Without it, a delta update collects five times in a heap of 10 MB. Go's compiler does the
// same (base.AdjustStartingHeap). GOGC in the environment takes precedence. Call it once.
func RaiseInitialHeap() {
	sample := []metrics.Sample{{Name: "/gc/heap/goal:bytes"}}
	metrics.Read(sample)
	goal := sample[0].Value.Uint64()
	if os.Getenv("GOGC") != "" || goal >= initialHeapSize {
		return
	}
	usual := debug.SetGCPercent(int(100 * initialHeapSize / goal))
	runtime.AddCleanup(new([32]byte), func(percent int) { debug.SetGCPercent(percent) }, usual)
}
