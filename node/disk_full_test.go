package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/node/controller/checks"
)

// mountSmallDisk mounts a tmpfs with the given options, and returns a function that fills it.
func mountSmallDisk(t *testing.T, dir string, options string) (fill func()) {
	t.Helper()
	require.NoError(t, os.MkdirAll(dir, 0o700))
	require.NoError(t, unix.Mount("tmpfs", dir, "tmpfs", 0, options))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, 0)) })
	return func() {
		f, err := os.Create(filepath.Join(dir, "rubbish"))
		require.NoError(t, err)
		defer f.Close()
		for block := make([]byte, 64<<10); len(block) > 0; {
			if _, err := f.Write(block); err != nil {
				require.True(t, errors.Is(err, unix.ENOSPC), err)
				block = block[:len(block)/2]
			}
		}
	}
}

func TestAgent_StartsOnFullDiskAndReportsIt(t *testing.T) {
	systemtest.Needs(t, "root")
	t.Parallel()
	a := newTestAgent(t, "n1", loopbackConfig(testToken(t), "", 1))
	a.stop()
	a.opts.Hardware = checks.Linux{}
	fill := mountSmallDisk(t, a.opts.StateDir, "size=16m")
	t.Cleanup(a.stop) // before the disk is unmounted
	a.start()
	a.waitUntil("it has an address", func() bool {
		s, err := api.Call(t.Context(), a.client(), api.GetStatus, nil)
		return err == nil && s.Phase == api.PhaseRunning
	})
	a.stop()
	fill()

	a.start()
	a.waitUntil("it runs again and says what is wrong", func() bool {
		s, err := api.Call(t.Context(), a.client(), api.GetStatus, nil)
		return err == nil && s.Phase == api.PhaseRunning &&
			s.Conditions.Has(condition.DiskFull)
	})
	a.waitUntil("the check of its disk fails", func() bool {
		return a.status().Health.Check(api.CheckDisks).Causes.Has(condition.DiskFilling)
	})
	require.NoError(t, os.Remove(filepath.Join(a.opts.StateDir, "rubbish")))
	a.waitUntil("healthy once disk space is free", func() bool {
		s, err := api.Call(t.Context(), a.client(), api.GetStatus, nil)
		return err == nil && s.Phase == api.PhaseRunning && len(s.Conditions.Blocking()) == 0
	})
}
