package internal

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/grub"
)

const (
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
			service := rescue.Service{OEM: machine.OEMDir, RunDir: runDir, Machine: machine.Rescue{RunDir: runDir}, Log: log}
			return service.Run(c.Context())
		},
	})
}

// rescueWhenStalled makes a slot's initramfs show that the disk is locked, and reboot into the recovery system if it stays
// locked. The initramfs has no IP configuration, so nobody could reach the machine there.
func rescueWhenStalled(k *diskcrypt.Keys) {
	line, parameters := machine.KernelCommandLine()
	_, noSystemd := os.Stat("/run/systemd/system")
	if isSlot := line.Slot == boot.SlotActive || line.Slot == boot.SlotPassive; !isSlot || noSystemd == nil {
		return
	}
	k.BeforePrompt = showLockedScreen
	if err := diskcrypt.ClearLocked(machine.OEMDir); err != nil {
		k.Notify(err.Error())
	}
	if _, err := rescue.Read(machine.OEMDir); err != nil {
		return
	}
	k.StallTimeout = defaultRescueAfter
	if timeout, err := time.ParseDuration(parameters["muster.rescue_after"]); err == nil {
		k.StallTimeout = timeout
	}
	k.Stalled = func(reason string) {
		k.Notify("Rebooting into the recovery system, where an admin can unlock the disk remotely.")
		err := diskcrypt.MarkLocked(machine.OEMDir, reason)
		if err == nil {
			err = selectRecovery(filepath.Join(machine.OEMDir, boot.EnvironmentFile), line)
		}
		if err == nil {
			unix.Sync()
			err = unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART)
		}
		k.Notify(fmt.Sprintf("Cannot reboot into the recovery system: %v",
			errors.Join(err, diskcrypt.ClearLocked(machine.OEMDir))))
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
	switch err := diskcrypt.NewSecrets(machine.OEMDir).CheckKey(); {
	case err == nil:
		if err := chargeAttempt(filepath.Join(machine.OEMDir, boot.EnvironmentFile)); err != nil {
			fmt.Fprintln(c.ErrOrStderr(), err)
		}
	case up < lockedRetryInterval:
		return cmdutil.Printf(c, "not rebooting: the disk is still locked: %v\n", err)
	}
	// If no slot boots, the next recovery boot must not take that for a locked disk.
	if err := diskcrypt.ClearLocked(machine.OEMDir); err != nil {
		fmt.Fprintln(c.ErrOrStderr(), err)
	}
	fmt.Fprintln(c.OutOrStdout(), "rebooting to unlock the disk")
	return machine.Reboot(c.Context())
}
