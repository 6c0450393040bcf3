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

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
)

type fakeHost struct {
	reboots int
	uptime  time.Duration
	err     error

	isForced bool
	writeErr error
	stalled  time.Duration
	verdict  api.Verdict
}

func (h *fakeHost) Reboot(context.Context) error {
	if h.err == nil {
		h.reboots++
	}
	return h.err
}

func (h *fakeHost) ForceReboot() error {
	h.isForced = true
	return nil
}

func (h *fakeHost) Err() error                     { return h.writeErr }
func (h *fakeHost) StalledFor() time.Duration      { return h.stalled }
func (h *fakeHost) Verdict() api.Verdict           { return h.verdict }
func (h *fakeHost) Uptime() (time.Duration, error) { return h.uptime, nil }

func TestErrorMonitor_RebootsOncePerDayForReadOnlyDisk(t *testing.T) {
	host := &fakeHost{}
	d := &ErrorMonitor{Env: controllertest.Env(nil), StateDir: t.TempDir(), OEMDir: t.TempDir(), Host: host, Probe: host}
	check := func() []condition.Code {
		t.Helper()
		result, err := d.Reconcile(t.Context(), nil)
		require.NoError(t, err)
		return result.Conditions.Codes()
	}
	require.Empty(t, check())
	host.writeErr = unix.ENOSPC
	require.Empty(t, check())

	host.writeErr = unix.EROFS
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
	_, err := d.Reconcile(t.Context(), nil)
	require.ErrorContains(t, err, "no")
	require.NoFileExists(t, marker, "it is tried again")

	// The whole disk has failed, so only the uptime shows when the machine last rebooted.
	d.OEMDir = os.DevNull
	host.err, host.uptime = nil, minRebootInterval-time.Minute
	require.Contains(t, check(), condition.DiskFailed)
	require.Equal(t, 2, host.reboots)
	host.uptime = minRebootInterval
	require.Contains(t, check(), condition.FilesystemFailed)
	require.Equal(t, 3, host.reboots)
}

func TestErrorMonitor_ForcesRebootForHungDisk(t *testing.T) {
	reboots := func(stalled, uptime time.Duration, verdict api.Verdict) bool {
		host := &fakeHost{stalled: stalled, uptime: uptime, verdict: verdict}
		_, err := (&ErrorMonitor{Host: host, Probe: host, Image: host}).Reconcile(t.Context(), nil)
		require.NoError(t, err)
		return host.isForced
	}
	require.True(t, reboots(hangTimeout, minHangUptime, api.VerdictGood))
	require.False(t, reboots(hangTimeout-1, minHangUptime, api.VerdictGood))
	require.False(t, reboots(hangTimeout, minHangUptime-1, api.VerdictGood))
	require.False(t, reboots(hangTimeout, minHangUptime, api.VerdictUndecided))
}
