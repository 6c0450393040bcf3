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

// mendAgain is between two restarts of a machine whose disk had an error: one that is worn has them again and again.
const mendAgain = 24 * time.Hour

// diskProbe is between two looks at whether the disk can be written: each costs it a write.
const diskProbe = time.Minute

// Disk restarts this machine when the file system of its state had an error.
type Disk struct {
	StateDir, OEMDir string
	Restart          func(context.Context) error
	// Force restarts it without any program, which are on that disk; nil where that is not to be tried.
	Force  func() error
	Uptime func() (time.Duration, error) // of the machine
	Log    *slog.Logger

	probed time.Time
	failed bool
}

// Run looks at the disk. ext4 takes no write after an error, and looks as before otherwise; muster-init checks and
// repairs it (package upgrade/boot). Nobody may be there to do it, and without its disk the node can ask for no turn.
func (d *Disk) Run(ctx context.Context) ([]string, error) {
	if !d.failed && time.Since(d.probed) < diskProbe {
		return nil, nil
	}
	d.probed = time.Now()
	probe, err := os.CreateTemp(d.StateDir, "probe-")
	if err == nil {
		err = errors.Join(probe.Close(), os.Remove(probe.Name()))
	}
	// One that is full is no broken one.
	d.failed = errors.Is(err, unix.EROFS) || errors.Is(err, unix.EIO)
	if !d.failed {
		return nil, nil
	}
	failed := fmt.Sprintf("the disk of %s had an error (`dmesg`) and cannot be written", d.StateDir)
	note := filepath.Join(d.OEMDir, "muster", "disk-restart") // on another file system
	if last, err := os.Stat(note); err == nil {
		if ago := time.Since(last.ModTime()); ago >= 0 && ago < mendAgain {
			return []string{fmt.Sprintf(
				"%s; this machine restarted for that %s ago: replace the disk, or try `systemctl reboot` again",
				failed, ago.Truncate(time.Minute))}, nil
		}
	}
	unnoted := cmp.Or(os.MkdirAll(filepath.Dir(note), 0o700), durable.WriteFile(note, nil, 0o600))
	if unnoted != nil {
		// All of the disk may be gone, which a restart often cures.
		if up, err := d.Uptime(); err != nil || up < mendAgain {
			return []string{failed + ", nor can that of /oem: this machine restarts a day after its last start; `systemctl reboot` is sooner"}, nil
		}
	}
	d.Log.Error("the machine restarts, which checks its disk", "reason", failed)
	// The restart ends the agent, which must not pass for one that failed.
	err = d.Restart(context.WithoutCancel(ctx))
	if err != nil && unnoted != nil && d.Force != nil {
		err = d.Force()
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(note))
	}
	return []string{failed + ": the machine restarts, which checks it"}, nil
}
