package disk

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/node/controller/controllertest"
)

type fakeHost struct {
	reboots int
	uptime  time.Duration
	err     error
}

func (h *fakeHost) Reboot(context.Context) error {
	if h.err == nil {
		h.reboots++
	}
	return h.err
}
func (h *fakeHost) ForceReboot() error             { return errors.ErrUnsupported }
func (h *fakeHost) Uptime() (time.Duration, error) { return h.uptime, nil }

func TestErrorMonitor_RebootsOncePerDayForReadOnlyDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	host := &fakeHost{}
	d := &ErrorMonitor{Env: controllertest.Env(nil), StateDir: t.TempDir(), OEMDir: t.TempDir(), Host: host}
	check := func() []condition.Code {
		t.Helper()
		conditions, err := d.Reconcile(t.Context(), nil)
		require.NoError(t, err)
		return conditions.Codes()
	}
	require.Empty(t, check())
	left, err := os.ReadDir(d.StateDir)
	require.NoError(t, err)
	require.Empty(t, left)

	d.StateDir, d.lastProbe = t.TempDir(), time.Time{}
	require.NoError(t, unix.Mount("tmpfs", d.StateDir, "tmpfs", unix.MS_RDONLY, ""))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(d.StateDir, 0)) })
	require.Contains(t, check(), condition.FilesystemFailed)
	require.Contains(t, check(), condition.FilesystemFailedAgain)
	require.Equal(t, 1, host.reboots)

	marker := filepath.Join(d.OEMDir, "muster", "disk-restart")
	long := time.Now().Add(-minRebootInterval)
	require.NoError(t, os.Chtimes(marker, long, long))
	require.Contains(t, check(), condition.FilesystemFailed)
	require.Equal(t, 2, host.reboots)

	host.err = errors.New("no")
	require.NoError(t, os.Remove(marker))
	_, err = d.Reconcile(t.Context(), nil)
	require.ErrorContains(t, err, "no")
	require.NoFileExists(t, marker, "it is tried again")

	// The whole disk has failed, so only the uptime shows when the machine last rebooted.
	d.OEMDir = d.StateDir
	host.err, host.uptime = nil, minRebootInterval-time.Minute
	require.Contains(t, check(), condition.DiskFailed)
	require.Equal(t, 2, host.reboots)
	host.uptime = minRebootInterval
	require.Contains(t, check(), condition.FilesystemFailed)
	require.Equal(t, 3, host.reboots)
}
