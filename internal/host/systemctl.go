// Package host queries and controls the local Linux system: its mounts, memory, uptime, PCI devices and systemd units.
package host

import (
	"context"
	"errors"
	"strings"

	"github.com/muster-edge/muster/internal/process"
)

// Systemctl runs systemctl(1) and returns its standard output, even if it fails. The error includes the arguments, so
// they must not contain secrets. Lab nodes have no systemd: lab/systemctl emulates the commands that they need.
func Systemctl(ctx context.Context, args ...string) (string, error) {
	out, err := process.Output(ctx, "systemctl", args...)
	if failed, ok := errors.AsType[*process.Error](err); ok {
		failed.Command += " " + strings.Join(args, " ")
	}
	return out, err
}
