package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
)

// minRebootInterval is between two restarts of a machine whose disk had an error: one that is worn has them again and again.
const minRebootInterval = 24 * time.Hour

// writeProbeInterval is between two looks at whether the disk can be written: each costs it a write.
const writeProbeInterval = time.Minute

// ErrorMonitor restarts this machine when the file system of its state had an error.
type ErrorMonitor struct {
	StateDir, OEMDir string
	Reboot           func(context.Context) error
	// ForceReboot restarts it without any program, which are on that disk; nil where that is not to be tried.
	ForceReboot func() error
	Uptime      func() (time.Duration, error) // of the machine
	Log         *slog.Logger

	lastProbe time.Time
	failed    bool
}

// Run looks at the disk. ext4 takes no write after an error, and looks as before otherwise; muster-init checks and
// repairs it (package upgrade/boot). Nobody may be there to do it, and without its disk the node can ask for no turn.
func (m *ErrorMonitor) Run(ctx context.Context) ([]string, error) {
	if !m.failed && time.Since(m.lastProbe) < writeProbeInterval {
		return nil, nil
	}
	m.lastProbe = time.Now()
	probe, err := os.CreateTemp(m.StateDir, "probe-")
	if err == nil {
		err = errors.Join(probe.Close(), os.Remove(probe.Name()))
	}
	// One that is full is no broken one.
	m.failed = errors.Is(err, unix.EROFS) || errors.Is(err, unix.EIO)
	if !m.failed {
		return nil, nil
	}
	failed := fmt.Sprintf("the disk of %s had an error (`dmesg`) and cannot be written", m.StateDir)
	marker := filepath.Join(m.OEMDir, "muster", "disk-restart") // on another file system
	if last, err := os.Stat(marker); err == nil {
		if ago := time.Since(last.ModTime()); ago >= 0 && ago < minRebootInterval {
			return []string{fmt.Sprintf(
				"%s; this machine restarted for that %s ago: replace the disk, or try `systemctl reboot` again",
				failed, ago.Truncate(time.Minute))}, nil
		}
	}
	markErr := cmp.Or(os.MkdirAll(filepath.Dir(marker), 0o700), durable.WriteFile(marker, nil, 0o600))
	if markErr != nil {
		// All of the disk may be gone, which a restart often cures.
		if up, err := m.Uptime(); err != nil || up < minRebootInterval {
			return []string{failed + ", nor can that of /oem: this machine restarts a day after its last start; `systemctl reboot` is sooner"}, nil
		}
	}
	m.Log.Error("the machine restarts, which checks its disk", "reason", failed)
	// The restart ends the agent, which must not pass for one that failed.
	err = m.Reboot(context.WithoutCancel(ctx))
	if err != nil && markErr != nil && m.ForceReboot != nil {
		err = m.ForceReboot()
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(marker))
	}
	return []string{failed + ": the machine restarts, which checks it"}, nil
}
