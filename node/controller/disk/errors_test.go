package disk

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestAMachineWhoseDiskCanOnlyBeReadRestartsOnceADay(t *testing.T) {
	if testing.Short() {
		t.Skip("mounts need root")
	}
	restarts := 0
	d := &ErrorMonitor{
		StateDir: t.TempDir(), OEMDir: t.TempDir(), Reboot: func(context.Context) error { restarts++; return nil },
		Log: slog.New(slog.DiscardHandler),
	}
	check := func() string {
		t.Helper()
		msg, err := d.Run(t.Context())
		require.NoError(t, err)
		return append(msg, "")[0]
	}
	require.Empty(t, check())
	left, err := os.ReadDir(d.StateDir)
	require.NoError(t, err)
	require.Empty(t, left)

	d.StateDir, d.lastProbe = t.TempDir(), time.Time{}
	require.NoError(t, unix.Mount("tmpfs", d.StateDir, "tmpfs", unix.MS_RDONLY, ""))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(d.StateDir, 0)) })
	require.Contains(t, check(), "the machine restarts")
	require.Contains(t, check(), "replace the disk")
	require.Equal(t, 1, restarts)

	marker := filepath.Join(d.OEMDir, "muster", "disk-restart")
	long := time.Now().Add(-minRebootInterval)
	require.NoError(t, os.Chtimes(marker, long, long))
	require.Contains(t, check(), "the machine restarts")
	require.Equal(t, 2, restarts)

	d.Reboot = func(context.Context) error { return errors.New("no") }
	require.NoError(t, os.Remove(marker))
	_, err = d.Run(t.Context())
	require.ErrorContains(t, err, "no")
	require.NoFileExists(t, marker, "it is tried again")

	// All of the disk is gone, and nothing tells when the machine restarted for it but how long it has run.
	d.OEMDir = d.StateDir
	d.Reboot = func(context.Context) error { restarts++; return nil }
	up := minRebootInterval - time.Minute
	d.Uptime = func() (time.Duration, error) { return up, nil }
	require.Contains(t, check(), "a day after its last start")
	require.Equal(t, 2, restarts)
	up = minRebootInterval
	require.Contains(t, check(), "the machine restarts")
	require.Equal(t, 3, restarts)
}
