package systemtest

import (
	"os/exec"
	"sync"
	"testing"
)

// KeepForking starts processes in the background until the test ends. Each inherits the test's open files until its exec.
func KeepForking(t testing.TB) {
	t.Helper()
	// Before its first command, Go probes for pidfds with a clone that ignores syscall.ForkLock. A running agent is past
	// that.
	if err := exec.Command("true").Run(); err != nil {
		t.Fatal(err)
	}
	var forking sync.WaitGroup
	t.Cleanup(forking.Wait)
	for range 4 {
		forking.Go(func() {
			for t.Context().Err() == nil {
				_ = exec.Command("true").Run() // only the fork matters
			}
		})
	}
}
