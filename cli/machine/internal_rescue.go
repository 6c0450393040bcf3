package machine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/grub"
)

const (
	// agentProbeTimeout is how long the agent may take to respond to the rescue service.
	agentProbeTimeout = 10 * time.Second
	// defaultRescueAfter is how long a locked machine waits for its key before it boots the recovery system.
	defaultRescueAfter = 15 * time.Minute
	// lockedRetryInterval is how long a locked machine stays in the recovery system, which may lack a driver that the
	// slot has.
	lockedRetryInterval = 6 * time.Hour
)

// newRescueCommand returns the command that muster-rescue.service runs.
func newRescueCommand() *cobra.Command {
	return cmdutil.AllowRunDir(&cobra.Command{
		Use: "rescue", Args: cobra.NoArgs,
		Short: "Keep a machine without a working agent reachable through its relays (run by muster-rescue.timer)",
		RunE: func(c *cobra.Command, _ []string) error {
			log := slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil))
			runDir := cmdutil.RunDir(c)
			return rescue.Service{OEM: oemDir, RunDir: runDir, Machine: rescueMachine{runDir}, Log: log}.Run(c.Context())
		},
	})
}

// rescueMachine implements [rescue.Machine].
type rescueMachine struct{ runDir string }

func (m rescueMachine) Status() api.Rescue {
	line, parameters := kernelCommandLine()
	_, isLastResort := parameters["muster.last_resort"]
	reason, isLocked := diskcrypt.LockedReason(oemDir)
	switch {
	case line.Slot != boot.SlotRecovery && isDataMissing(m.runDir):
		return api.Rescue{State: api.RescueAgentDown, Reason: "The data partition is not in use: " + dataMissingReason(m.runDir) + "."}
	case line.Slot != boot.SlotRecovery:
		if err := rescue.LastError(m.runDir); err != nil {
			return api.Rescue{State: api.RescueAgentDown, Reason: fmt.Sprintf("The agent exited: %v.", err)}
		}
		return api.Rescue{State: api.RescueAgentDown, Reason: "The agent stopped responding, and left no error."}
	case isLocked:
		return api.Rescue{State: api.RescueLocked, Reason: "The disk is locked: " + reason + "."}
	case diskcrypt.NewSecrets(oemDir).IsLocked():
		return api.Rescue{State: api.RescueLocked, Reason: "The disk is locked."}
	case isLastResort:
		return api.Rescue{State: api.RescueRecovery, Reason: "Neither slot boots."}
	}
	return api.Rescue{State: api.RescueRecovery, Reason: "The recovery system was selected for this boot."}
}

func (m rescueMachine) AgentResponds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, agentProbeTimeout)
	defer cancel()
	client := api.NewClient(m.runDir)
	defer client.Close()
	_, err := api.Call(ctx, client, api.GetStatus, nil)
	return err == nil
}

// kernelCommandLine returns the kernel's command line. line is zero unless muster-init booted the machine.
func kernelCommandLine() (line boot.CommandLine, parameters map[string]string) {
	text, _ := os.ReadFile("/proc/cmdline")
	line, _ = boot.ParseCommandLine(string(text))
	return line, boot.Parameters(string(text))
}

// rescueWhenStalled makes a slot's initramfs show that the disk is locked, and reboot into the recovery system if it stays
// locked. The initramfs has no IP configuration, so nobody could reach the machine there.
func rescueWhenStalled(k *diskcrypt.Keys) {
	line, parameters := kernelCommandLine()
	_, noSystemd := os.Stat("/run/systemd/system")
	if isSlot := line.Slot == boot.SlotActive || line.Slot == boot.SlotPassive; !isSlot || noSystemd == nil {
		return
	}
	k.BeforePrompt = showLockedScreen
	if err := diskcrypt.ClearLocked(oemDir); err != nil {
		k.Notify(err.Error())
	}
	if _, err := rescue.Read(oemDir); err != nil {
		return
	}
	k.StallTimeout = defaultRescueAfter
	if timeout, err := time.ParseDuration(parameters["muster.rescue_after"]); err == nil {
		k.StallTimeout = timeout
	}
	k.Stalled = func(reason string) {
		k.Notify("Rebooting into the recovery system, where an admin can unlock the disk remotely.")
		err := diskcrypt.MarkLocked(oemDir, reason)
		if err == nil {
			err = selectRecovery(filepath.Join(oemDir, boot.EnvironmentFile), line)
		}
		if err == nil {
			unix.Sync()
			err = unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART)
		}
		k.Notify(fmt.Sprintf("Cannot reboot into the recovery system: %v", errors.Join(err, diskcrypt.ClearLocked(oemDir))))
	}
}

// selectRecovery selects the recovery system for the next boot. It takes back this boot's attempt, because a locked
// disk is rarely the image's fault; see chargeAttempt.
func selectRecovery(envPath string, booted boot.CommandLine) error {
	env, err := grub.ReadEnv(envPath)
	if err != nil {
		return err
	}
	trial := &env.Active
	if booted.Slot == boot.SlotPassive {
		trial = &env.Passive
	}
	if trial.ID == booted.Image && trial.Tries > 0 {
		trial.Tries--
	}
	env.NextEntry = grub.SlotRecovery
	return env.Write(envPath)
}

// chargeAttempt counts the attempt that selectRecovery took back, once the recovery system could unlock the disk. If
// that keeps happening, the active image lacks a driver for the TPM, and GRUB must fall back.
func chargeAttempt(envPath string) error {
	env, err := grub.ReadEnv(envPath)
	if err != nil {
		return err
	}
	if env.Active.ID == "" || env.Active.Tries >= env.TryLimit(env.Active.ID) {
		return nil
	}
	env.Active.Tries++
	return env.Write(envPath)
}

// retryLocked reboots a machine that is in the recovery system because of a locked disk, once that would help.
func retryLocked(c *cobra.Command) error {
	up, err := host.Uptime()
	if err != nil {
		return err
	}
	switch err := diskcrypt.NewSecrets(oemDir).CheckKey(); {
	case err == nil:
		if err := chargeAttempt(filepath.Join(oemDir, boot.EnvironmentFile)); err != nil {
			fmt.Fprintln(c.ErrOrStderr(), err)
		}
	case up < lockedRetryInterval:
		return cmdutil.Printf(c, "not rebooting: the disk is still locked: %v\n", err)
	}
	// If no slot boots, the next recovery boot must not take that for a locked disk.
	if err := diskcrypt.ClearLocked(oemDir); err != nil {
		fmt.Fprintln(c.ErrOrStderr(), err)
	}
	fmt.Fprintln(c.OutOrStdout(), "rebooting to unlock the disk")
	return restartMachine(c.Context())
}
