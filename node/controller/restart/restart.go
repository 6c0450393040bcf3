package restart

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
)

// Machine restarts the machine, and ends what runs on it in order.
func Machine(ctx context.Context) error { return shutdown(ctx, "reboot") }

// Agent ends this agent, and has systemd start another one. Kubernetes and the mesh's packets go on.
func Agent(ctx context.Context) error {
	if _, err := host.Systemctl(ctx, "restart", "--no-block", "muster.service"); err != nil {
		return fmt.Errorf("restart the agent: %w", err)
	}
	return nil
}

// PowerOff switches the machine off, and ends what runs on it in order.
func PowerOff(ctx context.Context) error { return shutdown(ctx, "poweroff") }

func shutdown(ctx context.Context, verb string) error {
	if _, err := host.Systemctl(ctx, verb); err != nil {
		return fmt.Errorf("%s the machine: %w", verb, err)
	}
	return nil
}

// ForceReboot restarts the machine at once, and ends nothing in order.
func ForceReboot() error { return unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART) }

// RetryInterval is when a restart that did not come is asked for again, and another image looked for
// where there was none.
const RetryInterval = 5 * time.Minute
