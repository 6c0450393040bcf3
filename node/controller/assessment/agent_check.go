package assessment

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/upgrade"
)

const (
	// agentGracePeriod is the extra time after an image's deadline in which the agent can still pass or fail the image
	// itself.
	agentGracePeriod = time.Minute
	// agentUnresponsiveTimeout is how long the agent must fail to respond. It is longer than a restart takes.
	agentUnresponsiveTimeout = 30 * time.Second
	agentPollInterval        = 3 * time.Second
	// crashLoopThreshold is more restarts than a working agent needs in one boot.
	crashLoopThreshold = 10
)

// AgentCheck fails an overdue trial on behalf of an agent that is unresponsive or crash-looping.
type AgentCheck struct {
	Host   Supervisor
	RunDir string
	Log    *slog.Logger
}

// Supervisor is the init system that runs the agent.
type Supervisor interface {
	Rebooter
	Uptime() (time.Duration, error)
	// AgentRestarts returns how often the agent was restarted automatically in this boot.
	AgentRestarts(context.Context) (int, error)
}

// Trial is an [ImageTrial] or a [ConfigTrial].
type Trial interface {
	// isOverdue reports whether a trial is in progress and past its deadline.
	isOverdue(AgentCheck) (bool, error)
	// fail records the reason and reboots the machine.
	fail(context.Context, AgentCheck, condition.Condition) error
}

// Run fails the trial if it is overdue and the agent is dead.
func (c AgentCheck) Run(ctx context.Context, t Trial) error {
	overdue, err := t.isOverdue(c)
	if err != nil || !overdue {
		return err
	}
	reason, err := c.agentFailure(ctx)
	if err != nil || reason.IsZero() {
		return err
	}
	return t.fail(ctx, c, reason)
}

// agentFailure returns the zero condition if the agent is alive.
func (c AgentCheck) agentFailure(ctx context.Context) (condition.Condition, error) {
	restarts, err := c.Host.AgentRestarts(ctx)
	if err != nil {
		c.Log.Warn("cannot read the agent's restart count", "error", err)
	}
	if restarts >= crashLoopThreshold {
		return condition.AgentCrashLooping.New("count", restarts), nil
	}
	client := api.NewClient(c.RunDir)
	for start := time.Now(); ; {
		callCtx, cancel := context.WithTimeout(ctx, agentPollInterval)
		_, err := api.Call(callCtx, client, api.GetStatus, nil)
		cancel()
		if err == nil {
			return condition.Condition{}, nil
		}
		if time.Since(start) >= agentUnresponsiveTimeout {
			c.Log.Warn("agent does not respond", "error", err)
			return condition.AgentUnresponsive.New(), nil
		}
		select {
		case <-time.After(agentPollInterval):
		case <-ctx.Done():
			return condition.Condition{}, ctx.Err()
		}
	}
}

// ImageTrial is the trial of the running image.
type ImageTrial struct {
	Slots    Slots
	Deadline time.Duration // upgrade.health_deadline
}

func (t ImageTrial) isOverdue(c AgentCheck) (bool, error) {
	onTrial, err := t.Slots.IsOnTrial()
	if errors.Is(err, upgrade.ErrNotBooted) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("check whether the image's health check is pending: %w", err)
	}
	if !onTrial {
		// The agent normally records the boot. Record it here too, because a good image has booted successfully even if
		// its agent is dead.
		if err := t.Slots.MarkBooted(0); err != nil {
			c.Log.Warn("cannot record the boot as successful", "error", err)
		}
		return false, markAssessed(c.RunDir)
	}
	uptime, err := c.Host.Uptime()
	return uptime >= t.Deadline+agentGracePeriod, err
}

func (t ImageTrial) fail(ctx context.Context, c AgentCheck, reason condition.Condition) error {
	boot, err := t.Slots.Booted()
	if err != nil {
		return err
	}
	err = rejectImage(ctx, t.Slots, boot, reason, c.Log)
	if errors.Is(err, errNoFallback) {
		// This line goes to the console, where the smoke test reads the same fields as in the log.
		return fmt.Errorf("the image failed its health check, but %w: code=%s reason=%q", err, reason.Code, reason)
	}
	if err != nil {
		return err
	}
	logImage(ctx, c.Log, slog.LevelError, condition.ImageFailed, boot, reason)
	return c.Host.Reboot(ctx)
}

// ConfigTrial is the trial of a configuration.
type ConfigTrial struct{ Store *trial.Store }

func (t ConfigTrial) isOverdue(AgentCheck) (bool, error) {
	state, err := t.Store.Read()
	if err != nil || state.Trial == nil {
		return false, err
	}
	if !t.Store.Started() && !state.Trial.IsRollingBack() {
		return false, nil
	}
	elapsed, err := t.Store.SinceStart()
	return elapsed >= state.Trial.Deadline, err
}

func (t ConfigTrial) fail(ctx context.Context, c AgentCheck, reason condition.Condition) error {
	if _, err := t.Store.Rollback(reason); err != nil {
		return err
	}
	return c.Host.Reboot(ctx) // the cause may be outside the agent
}

// IsBootStageRunning reports whether the cloud-config's boot stage has begun, and has not ended.
func IsBootStageRunning(ctx context.Context) bool {
	out, _ := host.Systemctl(ctx, "is-active", "cos-setup-boot.service") // fails unless it is active
	return strings.TrimSpace(out) == "activating"
}

// IsNetworkStagePending reports whether the cloud-config's network stage is running, or is still waiting for the
// network. The unit is inactive during that wait, but has a job in both cases. If systemd does not answer, the
// stage counts as pending on every machine that has the unit.
func IsNetworkStagePending(ctx context.Context) bool {
	const unit = "cos-setup-network.service"
	job, err := host.Systemctl(ctx, "show", "--property=Job", "--value", unit)
	if err != nil {
		_, err := os.Stat("/usr/lib/systemd/system/" + unit)
		return !errors.Is(err, fs.ErrNotExist)
	}
	return strings.TrimSpace(job) != ""
}
