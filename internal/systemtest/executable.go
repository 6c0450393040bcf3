package systemtest

import (
	"os"
	"syscall"
	"testing"
)

// WriteExecutable writes a program with mode 0755. Use it wherever another goroutine may start a process meanwhile.
//
// A child that is forked while the file is open keeps it open until its exec, and until then the program fails to start
// with ETXTBSY (golang/go#22315).
func WriteExecutable(t testing.TB, path string, content []byte) {
	t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, content, 0o755); err != nil {
		t.Fatal(err)
	}
}
