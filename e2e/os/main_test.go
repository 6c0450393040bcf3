package os_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// workDir holds this run's disks and images.
var workDir string

func TestMain(m *testing.M) {
	os.Exit(run(m))
}

func run(m *testing.M) int {
	removeStale()
	var err error
	if workDir, err = os.MkdirTemp("", fmt.Sprintf("%s%d-", workPrefix, os.Getpid())); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(workDir)
	// Machines and networks die with the process, but gigabytes of disks would remain.
	interrupted := make(chan os.Signal, 1)
	signal.Notify(interrupted, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		<-interrupted
		_ = os.RemoveAll(workDir) // best effort
		os.Exit(130)
	}()
	return m.Run()
}

const workPrefix = "muster-vm-"

// removeStale removes the work directories of runs that were killed or timed out.
func removeStale() {
	left, _ := filepath.Glob(filepath.Join(os.TempDir(), workPrefix+"*")) // the pattern is valid
	for _, dir := range left {
		pid, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(dir), workPrefix), "-")
		if _, err := os.Stat("/proc/" + pid); errors.Is(err, fs.ErrNotExist) {
			_ = os.RemoveAll(dir) // the next run tries again
		}
	}
}
