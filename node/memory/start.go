package memory

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// initialHeapSize is in bytes. Go begins with 4 MB.
const initialHeapSize = 32 << 20

// RaiseInitialHeap is for a short process that is about to work. It lets the heap grow up to 32 MB before the next collection
// of garbage, and leaves the later ones as they are. Without it a small upgrade collects five times in a heap of 10 MB.
// Go's compiler does the same (base.AdjustStartingHeap). GOGC in the environment wins. Call it once.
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
