package disk

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

const (
	// minRebootInterval is the minimum time between two reboots for disk errors, which recur on a worn disk.
	minRebootInterval = 24 * time.Hour
	// hangTimeout is how long a disk must complete no write at all before the machine reboots.
	hangTimeout = 5 * time.Minute
	// minHangUptime limits the reboots for a hung disk, on which they cannot be recorded.
	minHangUptime = time.Hour
)

// ErrorMonitor reboots the machine after an error in the file system that holds the agent's state, or if a disk hangs.
type ErrorMonitor struct {
	controller.Env

	StateDir, OEMDir string
	Host             Host
	Probe            Probe
	Image            interface{ Verdict() api.Verdict }
}

// Probe writes to the disks; *checks.Disk implements it.
type Probe interface {
	// Err returns the result of the last write to the state directory.
	Err() error
	// StalledFor returns how long a disk has completed no write, although one is pending.
	StalledFor() time.Duration
}

// Host reboots the machine.
type Host interface {
	Reboot(context.Context) error
	// ForceReboot reboots without running a program, which would be read from the failed disk.
	ForceReboot() error
	Uptime() (time.Duration, error)
}

// Reconcile acts on the probe's last write. After an error, ext4 rejects writes and otherwise looks normal;
// muster-init repairs it at boot (package upgrade/boot). The reboot takes no lease: without its disk, the node cannot
// request one.
func (m *ErrorMonitor) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	if m.Probe.StalledFor() >= hangTimeout {
		return controller.Result{}, m.rebootHung()
	}
	err := m.Probe.Err()
	if !errors.Is(err, unix.EROFS) && !errors.Is(err, unix.EIO) { // a full disk is not a failed one
		return controller.Result{}, nil
	}
	marker := filepath.Join(m.OEMDir, "muster", "disk-restart") // on another file system
	if last, err := os.Stat(marker); err == nil {
		if ago := time.Since(last.ModTime()); ago >= 0 && ago < minRebootInterval {
			again := condition.FilesystemFailedAgain.New("path", m.StateDir, "ago", ago.Truncate(time.Minute))
			return controller.Result{Conditions: again.List()}, nil
		}
	}
	markErr := cmp.Or(os.MkdirAll(filepath.Dir(marker), 0o700), durable.WriteFile(marker, nil, 0o600))
	if markErr != nil {
		// The whole disk may have disappeared, which a reboot often fixes.
		if up, err := m.Host.Uptime(); err != nil || up < minRebootInterval {
			return controller.Result{Conditions: condition.DiskFailed.New("path", m.StateDir).List()}, nil
		}
	}
	m.Log.Error("rebooting to check the file system after an error", "path", m.StateDir, "error", err)
	// The reboot stops the agent, and that cancellation must not be mistaken for a failure.
	err = m.Host.Reboot(context.WithoutCancel(ctx))
	if err != nil && markErr != nil {
		err = m.Host.ForceReboot()
	}
	if err != nil {
		return controller.Result{}, errors.Join(err, os.Remove(marker))
	}
	return controller.Result{Conditions: condition.FilesystemFailed.New("path", m.StateDir).List()}, nil
}

// rebootHung neither logs nor shuts down, because both may wait for the disk. It leaves an image on trial alone, whose
// boot attempts it would use up. The kernel's hung_task_panic is still on then, because its driver may be at fault.
func (m *ErrorMonitor) rebootHung() error {
	up, err := m.Host.Uptime()
	if err != nil || up < minHangUptime || m.Image.Verdict() != api.VerdictGood {
		return err
	}
	return m.Host.ForceReboot()
}
