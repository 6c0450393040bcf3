package systemtest

import (
	"context"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWriteExecutable_RunsWhileOtherProcessesStart(t *testing.T) {
	// Before its first command, Go probes for pidfds with a clone that ignores syscall.ForkLock.
	require.NoError(t, exec.Command("true").Run())
	ctx, cancel := context.WithCancel(t.Context())
	var starting sync.WaitGroup
	defer starting.Wait()
	defer cancel()
	for range 2 {
		starting.Go(func() {
			for ctx.Err() == nil {
				_ = exec.Command("true").Run() // only the fork matters
			}
		})
	}
	dir := t.TempDir()
	for i := range 100 {
		path := filepath.Join(dir, strconv.Itoa(i))
		WriteExecutable(t, path, []byte("#!/bin/sh\n"))
		require.NoError(t, exec.Command(path).Run())
	}
}
