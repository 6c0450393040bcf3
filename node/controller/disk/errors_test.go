package disk

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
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

	isForced            bool
	writeErr, deviceErr error
	pendingSince        time.Time
	written             uint64
	verdict             api.Verdict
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

func (h *fakeHost) Err() error                          { return h.writeErr }
func (h *fakeHost) PendingWrite() (uint64, time.Time)   { return 1, h.pendingSince }
func (h *fakeHost) BytesWritten(uint64) (uint64, error) { return h.written, h.deviceErr }
func (h *fakeHost) Verdict() api.Verdict                { return h.verdict }
func (h *fakeHost) Uptime() (time.Duration, error)      { return h.uptime, nil }

func TestErrorMonitor_RebootsOncePerDayForReadOnlyDisk(t *testing.T) {
	host := &fakeHost{}
	d := &ErrorMonitor{Env: controllertest.Env(nil), StateDir: t.TempDir(), OEMDir: t.TempDir(), Host: host, Probe: host}
	check := func() []condition.Code {
		t.Helper()
		conditions, err := d.Reconcile(t.Context(), nil)
		require.NoError(t, err)
		return conditions.Codes()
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

func TestErrorMonitor_RebootsOnlyIfNoWriteCompletes(t *testing.T) {
	for name, c := range map[string]struct {
		step    func(*fakeHost)
		reboots bool
	}{
		"hung":                   {step: func(*fakeHost) {}, reboots: true},
		"idle":                   {step: func(h *fakeHost) { h.pendingSince = time.Time{} }},
		"slow":                   {step: func(h *fakeHost) { h.pendingSince = time.Now() }},
		"busy with other writes": {step: func(h *fakeHost) { h.written++ }},
		"network file system":    {step: func(h *fakeHost) { h.deviceErr = os.ErrNotExist }},
		"recently booted":        {step: func(h *fakeHost) { h.uptime = minHangUptime - 1 }},
		"image on trial":         {step: func(h *fakeHost) { h.verdict = api.VerdictUndecided }},
	} {
		synctest.Test(t, func(t *testing.T) {
			host := &fakeHost{uptime: minHangUptime, pendingSince: time.Now(), verdict: api.VerdictGood}
			d := &ErrorMonitor{Host: host, Probe: host, Image: host}
			for start := time.Now(); time.Since(start) < time.Hour; time.Sleep(time.Minute) {
				c.step(host)
				_, err := d.Reconcile(t.Context(), nil)
				require.NoError(t, err)
				require.Equal(t, c.reboots && time.Since(start) >= hangTimeout, host.isForced, name)
			}
		})
	}
}
