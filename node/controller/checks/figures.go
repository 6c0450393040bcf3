package checks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade"
)

// slotReader reads the state of the A/B slots. *upgrade.Machine implements it.
type slotReader interface {
	State(ctx context.Context, verify bool) (upgrade.State, error)
}

// Figures are what `muster support` takes of this machine. What cannot be read is left out.
func Figures(ctx context.Context, slots slotReader, folders ...string) api.NodeStats {
	var f api.NodeStats
	var kernel unix.Utsname
	if unix.Uname(&kernel) == nil {
		f.Kernel = unix.ByteSliceToString(kernel.Release[:])
	}
	if up, err := host.Uptime(); err == nil {
		f.Uptime = int64(up / time.Second)
	}
	if load, err := os.ReadFile("/proc/loadavg"); err == nil {
		f.Load = strings.Join(strings.Fields(string(load))[:3], " ")
	}
	f.Memory.Total, f.Memory.Free = ReadMemory()
	for _, folder := range folders {
		var disk unix.Statfs_t
		if unix.Statfs(folder, &disk) == nil {
			size := uint64(disk.Bsize)
			f.Disks = append(f.Disks, api.Capacity{Path: folder, Total: disk.Blocks * size, Free: disk.Bavail * size})
		}
	}
	if slots != nil {
		if state, err := slots.State(ctx, false); err == nil {
			f.Slots = state
		}
	}
	return f
}

// ownLine is how the agent's logger begins a line. No field of it holds a secret (node/logging_test.go). What else is in the
// agent's journal other programs wrote, and may hold anything.
var ownLine = regexp.MustCompile(`^time=\S+ level=[A-Z]+ msg=`)

// OwnLog returns what the agent logged in the last hours, as far as systemd has it.
func OwnLog(ctx context.Context) ([]string, error) {
	text, err := process.Output(ctx, "journalctl", "--unit=muster", "--since=-6h", "--lines=5000", "--output=cat",
		"--no-pager", "--quiet")
	if err != nil {
		return nil, fmt.Errorf("read the journal: %w", err)
	}
	var own []string
	for line := range strings.Lines(text) {
		if ownLine.MatchString(line) {
			own = append(own, strings.TrimSuffix(line, "\n"))
		}
	}
	if len(own) == 0 {
		return nil, errors.New("systemd has no log of muster.service")
	}
	return own, nil
}
