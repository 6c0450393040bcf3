package memory

import (
	"os"
	"runtime"
	"runtime/debug"
)

// startPercent has the next collection come at a heap of 32 MB: Go begins with 4 MB at 100 percent.
const startPercent = 800

// StartLarge is for a short process that is about to work. It puts off the next collection of garbage until the heap
// has 32 MB, and leaves the later ones as they are. Without it a small upgrade collects five times in a heap of 10 MB.
// Go's compiler does the same (base.AdjustStartingHeap). GOGC in the environment wins. Call it once.
func StartLarge() {
	if os.Getenv("GOGC") != "" {
		return
	}
	usual := debug.SetGCPercent(startPercent)
	runtime.AddCleanup(new([32]byte), func(percent int) { debug.SetGCPercent(percent) }, usual)
}
