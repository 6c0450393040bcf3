package os

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/datadisk"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// leaveTimeout is how long the site has to release a node that is being reset.
const leaveTimeout = 2 * time.Minute

func newResetCommand() *cobra.Command {
	var cancel, erase, noReboot bool
	var loseVolumes []string
	var confirm *cmdutil.Confirmation
	c := &cobra.Command{
		Use: "reset", Args: cobra.NoArgs,
		Short: "Factory reset this machine and rejoin as a new node",
		Long: `Erase this machine's data (COS_PERSISTENT: workloads, Kubernetes state and the node's
identity) and rejoin the site as a new node. The configuration in /oem is kept. The
machine reboots into the recovery system to erase the data, and resumes after a power
failure. A data disk is never erased.

The node first leaves its site. If the site refuses or does not respond within two
minutes, the reset continues; remove the old node with ` + "`muster node remove`" + `.

A machine that was added with ` + "`muster deploy join`" + ` does not reboot, and loses only
its site and Kubernetes state.

--erase is for a machine that leaves your hands. It also destroys the configuration and
all keys, overwrites what is not encrypted, and powers the machine off. The site is not
told, and --yes gives up all volumes.`,
		Example: `  muster os reset
  muster os reset --yes       # in a script; with local volumes, add --lose-volumes
  muster os reset --cancel    # before the machine has rebooted`,
		RunE: func(c *cobra.Command, _ []string) error {
			if erase {
				return requestErase(c, confirm, noReboot)
			}
			if noReboot {
				return cmdutil.UsageError(errors.New("--no-reboot requires --erase"))
			}
			m, boot, err := machine.Booted()
			if errors.Is(err, upgrade.ErrNotBooted) && hostos.Local().IsJoined() {
				if cancel { // a reset takes effect at once here, so only the request to leave can be pending
					return cancelLeave(c)
				}
				return resetHostOS(c, confirm, loseVolumes)
			}
			if errors.Is(err, upgrade.ErrNotBooted) {
				return errors.New("this machine was not booted from a Muster A/B slot; to reset it manually, run " +
					"`muster node leave` and `systemctl stop muster`, remove /usr/local/.muster, and start the service " +
					"again")
			}
			if err != nil {
				return err
			}
			if cancel {
				if err := m.CancelReset(upgrade.Options{}); err != nil {
					return cmdutil.OSError(err)
				}
				_, err := fmt.Fprintln(c.OutOrStdout(), "the reset is cancelled")
				return errors.Join(err, cancelLeave(c))
			}
			if boot.Slot == upgrade.Recovery && boot.Reset && !confirm.DryRun() { // confirmed before the reboot
				return finishReset(c, m)
			}
			lost, err := planReset(c.Context(), m, boot)
			if err != nil {
				return err
			}
			volumes := ownVolumes(c, m.Root)
			if proceed, err := confirmReset(c, confirm, lost, volumes, loseVolumes); !proceed {
				return err
			}
			if err := m.RequestReset(upgrade.Options{}); err != nil {
				return cmdutil.OSError(err)
			}
			leaveSite(c, volumes)
			if err := c.Context().Err(); err != nil {
				return cmdutil.WrapInterrupted(err, "the reset is still scheduled for the next boot. Run "+
					"`muster os reset --cancel` to cancel it")
			}
			return machine.Reboot(c.Context())
		},
	}
	confirm = cmdutil.AddConfirmFlags(c)
	cmdutil.AddLoseVolumesFlag(c, &loseVolumes)
	c.Flags().BoolVar(&cancel, "cancel", false, "cancel a reset that is scheduled for the next boot")
	c.Flags().BoolVar(&erase, "erase", false, "also destroy the configuration, and power off instead of rejoining")
	c.Flags().BoolVar(&noReboot, "no-reboot", false, "with --erase, only schedule it for the next boot")
	c.MarkFlagsMutuallyExclusive("cancel", "erase")
	c.MarkFlagsMutuallyExclusive("cancel", "yes")
	c.MarkFlagsMutuallyExclusive("cancel", "dry-run")
	return c
}

// planReset describes what a reset loses. It refuses a reset after which the machine would not start.
func planReset(ctx context.Context, m *upgrade.Machine, boot upgrade.Boot) (lost string, err error) {
	sources := cmdutil.ConfigSources(nil)
	sources.Fetcher = nil
	cfg, _, err := config.Load(ctx, sources)
	willEncrypt := err == nil && cfg.EncryptsDisk() // an invalid configuration must not prevent a reset
	if _, err := os.Stat(filepath.Join(m.Root, unlock.TPMDevice)); willEncrypt && err != nil {
		return "", cmdutil.RefusedError(fmt.Errorf("install.encrypted_partitions is set, but %w, so it would not start "+
			"after a reset. Enable the TPM in the firmware settings, or remove that setting", unlock.ErrNoTPM))
	}

	lost = "All data on COS_PERSISTENT (/usr/local) of this machine will be lost. /oem is kept."
	if m.IsEncrypted() {
		lost += " The disk is encrypted, and the recovery key cannot restore the data."
	}
	if !mayHaveDataDisk(m, boot) {
		return lost, nil
	}
	lost += "\nA data disk is not erased. The new node starts K3s once you have kept or erased that disk's " +
		"files with `muster os data-disk`."
	switch {
	case m.IsEncrypted():
		lost += " That needs this machine's recovery key, which the machine keeps after a reset, but " +
			"not after a reinstallation. Save the key first (docs/guides/encryption.md)."
	case willEncrypt:
		lost += " The new node is encrypted, and cannot keep a plaintext disk. Copy its files elsewhere first " +
			"(docs/guides/data-disk.md)."
	}
	return lost, nil
}

// finishReset carries out the reset for which the recovery system has booted.
func finishReset(c *cobra.Command, m *upgrade.Machine) error {
	shutDown := machine.Reboot
	if m.IsEraseRequested() {
		shutDown = restart.PowerOff
	}
	progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
	progress.Report("erase COS_PERSISTENT", 0, 0)
	err := m.Reset(c.Context(), upgrade.Options{Progress: progress.ShowProgress})
	progress.Close()
	if err != nil {
		return cmdutil.OSError(cmdutil.WrapInterrupted(err, "the data may be partly erased. Run "+
			"`muster os reset` again to finish"))
	}
	return shutDown(c.Context())
}

func requestErase(c *cobra.Command, confirm *cmdutil.Confirmation, noReboot bool) error {
	m, boot, err := machine.Booted()
	if err != nil {
		return fmt.Errorf("only a machine with Muster's OS can erase itself: %w", err)
	}
	volumes := cmp.Or(strings.Join(ownVolumes(c, m.Root), ", "), "none")
	fmt.Fprintf(c.ErrOrStderr(), "All data, keys and configuration of this machine will be lost. Local volumes: %s.\n",
		volumes)
	if mayHaveDataDisk(m, boot) {
		fmt.Fprintln(c.ErrOrStderr(), "Warning: a data disk is not erased. Remove it, or erase it yourself (docs/guides/data-disk.md).")
		if m.IsEncrypted() {
			fmt.Fprintln(c.ErrOrStderr(), "Afterwards, only a saved copy of the recovery key opens that disk.")
		}
	}
	if confirm.DryRun() { // without saying so, because `muster fleet remove` shows this above its real prompt
		return nil
	}
	if proceed, err := confirm.AskTyped(c, "erase"); !proceed {
		return err
	}
	if err := m.RequestErase(upgrade.Options{}); err != nil || noReboot {
		return cmdutil.OSError(err)
	}
	return machine.Reboot(c.Context())
}

// mayHaveDataDisk is always true in the recovery system, which does not mount the node's state.
func mayHaveDataDisk(m *upgrade.Machine, boot upgrade.Boot) bool {
	_, err := os.Stat(filepath.Join(m.Root, node.DefaultStateDir, datadisk.RecordFile))
	return err == nil || boot.Slot == upgrade.Recovery
}

// ownVolumes names this machine's local volumes. It needs neither the agent nor K3s, but finds fewer without them.
func ownVolumes(c *cobra.Command, root string) []string {
	ctx, cancel := context.WithTimeout(c.Context(), machine.PlanTimeout)
	defer cancel()
	status, _ := api.Call(ctx, cmdutil.Client(c), api.GetStatus, nil)
	names, mayHaveMore := (&admin.Cluster{Root: root}).OwnVolumes(ctx, status.Hostname)
	if mayHaveMore {
		return append(names, api.UnknownVolumes)
	}
	return names
}

// confirmReset describes what is lost, and reports whether the user agrees. --yes alone gives up no volume.
func confirmReset(
	c *cobra.Command, confirm *cmdutil.Confirmation, lost string, volumes, confirmed []string,
) (proceed bool, err error) {
	if confirm.Confirmed() {
		if err := api.CheckVolumeLoss(volumes, confirmed); err != nil {
			return false, cmdutil.RefusedError(err)
		}
	}
	if len(volumes) > 0 {
		lost += "\nThe cluster loses these local volumes: " + strings.Join(volumes, ", ") +
			". Afterwards, `muster why` on a master shows how to delete their claims."
	}
	fmt.Fprintln(c.ErrOrStderr(), lost+leaveWarning(c))
	return confirm.AskTyped(c, "reset")
}

// resetHostOS resets a node that was set up by `muster deploy join`. It needs no reboot.
func resetHostOS(c *cobra.Command, confirm *cmdutil.Confirmation, loseVolumes []string) error {
	const lost = "This machine's site and Kubernetes state will be lost. Local volumes are moved to a backup directory."
	volumes := ownVolumes(c, "")
	if proceed, err := confirmReset(c, confirm, lost, volumes, loseVolumes); !proceed {
		return err
	}
	leaveSite(c, volumes)
	err := cmdutil.WrapInterrupted(machine.ResetSiteState(c), "run `muster os reset` again to finish")
	// Start the agent even after an error, or the machine would be offline until its next reboot.
	return errors.Join(err, hostos.StartAgent(context.WithoutCancel(c.Context())))
}

func isRefused(err error) bool {
	exit, ok := errors.AsType[*api.ExitError](err)
	return ok && exit.Code == api.ExitRefused
}

// leaveWarning returns a warning if the site would refuse to let this node leave.
func leaveWarning(c *cobra.Command) string {
	_, err := cmdutil.RunChange(c, api.ChangeRequest{Action: roles.RequestLeave}, machine.PlanTimeout)
	if !isRefused(err) {
		return ""
	}
	return "\nWarning: the site would refuse to let this node leave: " + err.Error()
}

// leaveSite asks the site to remove this node. The reset proceeds even if the site does not respond.
func leaveSite(c *cobra.Command, volumes []string) {
	req := api.ChangeRequest{Action: roles.RequestLeave, Confirm: true, LoseVolumes: volumes}
	if _, err := cmdutil.RunChange(c, req, leaveTimeout); err != nil {
		fmt.Fprintf(c.ErrOrStderr(), "warning: failed to leave the site: %v\n", err)
	}
}

// cancelLeave cancels the request made by leaveSite.
func cancelLeave(c *cobra.Command) error {
	req := api.ChangeRequest{Action: roles.RequestLeave, Confirm: true, Cancel: true}
	_, err := cmdutil.RunChange(c, req, machine.PlanTimeout)
	if isRefused(err) {
		return fmt.Errorf("%w; the node is already leaving the site. Run `muster os reset` to rejoin as a new node", err)
	}
	return nil // there is no site to notify
}
