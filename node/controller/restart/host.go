package restart

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
)

// RebootMachine reboots the machine after an orderly shutdown.
func RebootMachine(ctx context.Context) error { return shutdown(ctx, "reboot") }

// RestartAgent asks systemd to restart the agent. K3s and the mesh's data plane keep running.
func RestartAgent(ctx context.Context) error {
	if _, err := host.Systemctl(ctx, "restart", "--no-block", "muster.service"); err != nil {
		return fmt.Errorf("restart the agent: %w", err)
	}
	return nil
}

// PowerOff powers the machine off after an orderly shutdown.
func PowerOff(ctx context.Context) error { return shutdown(ctx, "poweroff") }

func shutdown(ctx context.Context, verb string) error {
	if _, err := host.Systemctl(ctx, verb); err != nil {
		return fmt.Errorf("%s the machine: %w", verb, err)
	}
	return nil
}

// ForceReboot reboots the machine immediately, without a shutdown.
func ForceReboot() error { return unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART) }

// RetryInterval is the time after which a restart that did not happen is requested again.
const RetryInterval = 5 * time.Minute
