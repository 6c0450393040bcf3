package restart

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Restart restarts the machine, and ends what runs on it in order.
func Restart(ctx context.Context) error { return end(ctx, "reboot") }

// RestartAgent ends this agent, and has systemd start another one. Kubernetes and the mesh's packets go on.
func RestartAgent(ctx context.Context) error {
	out, err := exec.CommandContext(ctx, "systemctl", "restart", "--no-block", "muster.service").CombinedOutput()
	if err != nil {
		return fmt.Errorf("restart the agent: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// Reconcile runs stage reconcile as its timer does, and waits for the end. A run that goes on already may be of another
// configuration, and ends.
func Reconcile(ctx context.Context) error {
	out, err := exec.CommandContext(ctx, "systemctl", "restart", "cos-setup-reconcile.service").CombinedOutput()
	if err != nil {
		return fmt.Errorf("run stage reconcile: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// PowerOff switches the machine off, and ends what runs on it in order.
func PowerOff(ctx context.Context) error { return end(ctx, "poweroff") }

func end(ctx context.Context, how string) error {
	out, err := exec.CommandContext(ctx, "systemctl", how).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s the machine: %w: %s", how, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// ForceRestart restarts the machine at once, and ends nothing in order.
func ForceRestart() error { return unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART) }

// RestartAgain is when a restart that did not come is asked for again, and another image looked for
// where there was none.
const RestartAgain = 5 * time.Minute
