package restart

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/host"
)

// Systemd controls the real machine. Controllers declare the methods that they need.
type Systemd struct{}

// Reboot reboots the machine after an orderly shutdown.
func (Systemd) Reboot(ctx context.Context) error { return RebootMachine(ctx) }

// ForceReboot reboots at once, without running any program.
func (Systemd) ForceReboot() error { return ForceReboot() }

// RestartAgent replaces this process. Kubernetes and the VPN keep running.
func (Systemd) RestartAgent(ctx context.Context) error { return RestartAgent(ctx) }

// Uptime returns the time since the machine booted.
func (Systemd) Uptime() (time.Duration, error) { return host.Uptime() }

// ReconcileStage runs the reconcile stage as its timer does, and waits for it. A run in progress is stopped, because it
// may use another configuration.
func (Systemd) ReconcileStage(ctx context.Context) error {
	if _, err := host.Systemctl(ctx, "restart", "cos-setup-reconcile.service"); err != nil {
		return fmt.Errorf("run stage reconcile: %w", err)
	}
	return nil
}

// AgentRestarts returns how often systemd has restarted the agent automatically.
func (Systemd) AgentRestarts(ctx context.Context) (int, error) {
	out, err := host.Systemctl(ctx, "show", "--property=NRestarts", "--value", "muster.service")
	if err != nil {
		return 0, fmt.Errorf("read the agent's restart count: %w", err)
	}
	return strconv.Atoi(strings.TrimSpace(out))
}
