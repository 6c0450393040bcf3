package assessment

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/upgrade"
)

const (
	// agentGracePeriod is what the agent has beyond the deadline to judge by itself.
	agentGracePeriod = time.Minute
	// agentUnresponsiveTimeout is for how long the agent must not answer to count as dead, so
	// that one that is just being restarted does not.
	agentUnresponsiveTimeout = 30 * time.Second
	agentPollInterval        = 3 * time.Second
	// crashLoopThreshold are more than an agent that lives needs in one boot.
	crashLoopThreshold = 10
)

// AgentCheck is what CheckAgent needs.
type AgentCheck struct {
	Slots    Slots
	RunDir   string
	Deadline time.Duration // upgrade.health_deadline
	Log      *slog.Logger

	// Uptime is that of the machine, Restarts those of the agent by its supervisor.
	Uptime   func() (time.Duration, error)
	Restarts func(context.Context) (int, error)
	Reboot   func(context.Context) error
}

// CheckAgent judges in the place of an agent that is dead: an image on trial
// whose agent does not answer, or ends again and again, past the deadline is bad.
func CheckAgent(ctx context.Context, c AgentCheck) error {
	boot, err := c.Slots.Booted()
	if errors.Is(err, upgrade.ErrNotBooted) {
		return nil
	}
	if err != nil {
		return err
	}
	onTrial, err := c.Slots.IsOnTrial()
	if err != nil {
		return fmt.Errorf("look whether the image is on trial: %w", err)
	}
	if !onTrial {
		// The agent says so, too, unless it is dead: then the machine has started all the same.
		if err := c.Slots.MarkBooted(0); err != nil {
			c.Log.Warn("the boot loader counts this start as one that failed", "error", err)
		}
		return markAssessed(c.RunDir) // for this boot, it need not be asked again
	}
	up, err := c.Uptime()
	if err != nil || up < c.Deadline+agentGracePeriod {
		return err
	}
	reason, err := c.failureReason(ctx)
	if err != nil || reason == "" {
		return err
	}
	record := func() error { return c.Slots.RecordBad(condition.Untyped.New("text", reason), upgrade.Options{}) }
	err = rejectAndReboot(ctx, c.Slots, boot, record, func(ctx context.Context) error {
		c.Log.Error(api.LogBad+", the machine restarts", "image", boot.Image, "reason", reason)
		return c.Reboot(ctx)
	})
	if errors.Is(err, errNoFallback) {
		return fmt.Errorf("%s: %s, and the machine is not restarted: %w", api.LogBad, reason, err)
	}
	return err
}

// failureReason says in which way the agent is, "" if it lives.
func (c AgentCheck) failureReason(ctx context.Context) (string, error) {
	restarts, err := c.Restarts(ctx)
	if err != nil {
		c.Log.Warn("the agent's restarts are not known", "error", err)
	}
	if restarts >= crashLoopThreshold {
		return fmt.Sprintf("the agent ended %d times", restarts), nil
	}
	client := api.NewClient(c.RunDir)
	for start := time.Now(); ; {
		callCtx, cancel := context.WithTimeout(ctx, agentPollInterval)
		_, err := api.Call(callCtx, client, api.GetStatus, nil)
		cancel()
		if err == nil {
			return "", nil
		}
		if time.Since(start) >= agentUnresponsiveTimeout {
			c.Log.Warn("the agent does not answer", "error", err)
			return "the agent does not answer", nil
		}
		select {
		case <-time.After(agentPollInterval):
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

// Units of stages that run while the machine starts.
const (
	BootStageUnit    = "cos-setup-boot.service"
	NetworkStageUnit = "cos-setup-network.service"
)

// IsUnitActivating tells whether the unit of a stage is at work.
func IsUnitActivating(ctx context.Context, unit string) bool {
	out, _ := host.Systemctl(ctx, "is-active", unit) // fails unless it is active
	return strings.TrimSpace(out) == "activating"
}

// AgentRestarts is how often systemd started the agent again by itself.
func AgentRestarts(ctx context.Context) (int, error) {
	out, err := host.Systemctl(ctx, "show", "--property=NRestarts", "--value", "muster.service")
	if err != nil {
		return 0, fmt.Errorf("ask systemd for restarts: %w", err)
	}
	n, err := strconv.Atoi(strings.TrimSpace(out))
	if err != nil {
		return 0, fmt.Errorf("ask systemd for restarts: %w", err)
	}
	return n, nil
}
