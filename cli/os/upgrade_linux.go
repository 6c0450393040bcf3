package os

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

func newUpgradeCommand() *cobra.Command {
	var o upgrade.Options
	var arm, reboot, here bool
	var files []string
	c := &cobra.Command{
		Use: "upgrade [IMAGE]", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteOneReference,
		Short: "Upgrade the OS image of this machine",
		Long: `Install an OS image in this machine's A/B slots. The next boot uses it; if it fails its
health check, the machine rolls back automatically. To upgrade a whole site, use
` + "`muster rollout start`" + `.

` + cmdutil.ReferenceForms + `

The default is upgrade.system.source in the cloud-config, or
upgrade.recovery-system.source with --recovery. With --key or a cosign-key in the
cloud-config, the image must be signed.

An interruption or power failure leaves the machine unchanged, and the download resumes
on the next attempt. Ctrl-C stops the upgrade. If the session ends, the upgrade
continues in the background (exit code 3); run the same command to reattach.

The exit code is 4 if the image is quarantined, is not signed by the key or renumbers a
user who owns persistent files, a health check or rollback is still pending, another
upgrade is in progress, or --arm finds no staged image.`,
		Example: `  muster os upgrade registry.example/os:v8 --key cosign.pub --reboot
  muster os upgrade ocifile:/media/muster-os.tar
  muster os upgrade registry.example/os:v8 --stage    # download now
  muster os upgrade --arm --reboot                    # activate later`,
	}
	c.Flags().BoolVar(&o.Recovery, "recovery", false, "upgrade the recovery system instead of the active slot")
	c.Flags().BoolVar(&o.Stage, "stage", false, "write the image, but do not boot it until it is activated with --arm")
	c.Flags().BoolVar(&arm, "arm", false, "activate the staged image for the next boot")
	c.Flags().BoolVar(&o.Force, "force", false,
		"install even if the image failed before, is quarantined, renumbers users, is too old for the site or is already installed")
	c.Flags().BoolVar(&reboot, "reboot", false,
		"request a coordinated reboot afterwards (default: upgrade.reboot in the cloud-config)")
	c.Flags().StringArrayVar(&files, "config", nil, "read this cloud-config instead of the machine's own (repeatable)")
	c.Flags().BoolVar(&here, "here", false, "run in the foreground instead of as a background task")
	c.Flags().Lookup("here").Hidden = true
	for _, other := range []string{"arm", "recovery", "reboot"} {
		c.MarkFlagsMutuallyExclusive("stage", other)
	}
	output := cmdutil.AddOutputFlag(c)
	options := cmdutil.AddSourceFlags(c)
	for _, other := range []string{"recovery", "key"} {
		c.MarkFlagsMutuallyExclusive("arm", other)
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if len(args) > 0 {
			if arm {
				return cmdutil.UsageError(errors.New("--arm activates the staged image and takes no IMAGE"))
			}
			if _, err := image.Parse(args[0]); err != nil {
				return cmdutil.UsageError(err)
			}
			o.Source = args[0]
		}
		if !here {
			if handled, err := machine.UpgradeTask(c).Run(nil); handled {
				return err
			}
		}
		imageOptions, err := options()
		if err != nil {
			return err
		}
		m, boot, err := machine.Booted()
		if err != nil {
			return err
		}
		policy, err := machine.NewStager(m).LoadPolicy(c.Context(), cmdutil.ConfigSources(files),
			imageOptions.Key == nil && !arm)
		if err != nil {
			return cmdutil.OSError(err)
		}
		if o.Source == "" && !arm {
			if o.Source, err = policy.Source(o.Recovery); err != nil {
				return cmdutil.OSError(err)
			}
		}
		policy.Apply(&imageOptions)
		if !c.Flags().Changed("reboot") {
			reboot = policy.Reboot && !o.Recovery && !o.Stage
		}
		var result upgrade.Result
		progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
		if arm {
			result, err = machine.NewStager(m).Arm(c.Context(), o, progress)
		} else {
			result, err = machine.NewStager(m).Install(c.Context(), o, imageOptions, progress)
		}
		progress.Close()
		if err != nil {
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "the boot image is unchanged"))
		}
		pending := result.Slot == upgrade.Active && result.ID != boot.Image && !o.Stage
		err = cmdutil.Print(c, *output, result, func(w io.Writer, r upgrade.Result) error {
			return writeUpgrade(w, r, pending, reboot)
		})
		upToDate := result.Unchanged && !pending
		if err != nil || !reboot || upToDate {
			return err
		}
		return machine.RequestReboot(c, o.Force)
	}
	return c
}

// writeUpgrade prints the result of an upgrade. pending is true if the slot holds a different image from the running
// one.
func writeUpgrade(w io.Writer, r upgrade.Result, pending, reboot bool) error {
	next := "reboot to activate it"
	switch {
	case r.Slot == upgrade.Staged:
		image := cmdutil.ImageName(r.Version, r.ID)
		_, err := fmt.Fprintf(w, "%s is staged; run `muster os upgrade --arm` to boot it next\n", image)
		return err
	case r.Unchanged && !pending:
		_, err := fmt.Fprintf(w, "the %s slot already contains %s; use --force to reinstall it\n", r.Slot,
			cmdutil.ImageName(r.Version, r.ID))
		return err
	case r.Slot == upgrade.Recovery:
		next = "it will be used at the next recovery boot"
	case reboot:
		next = "the reboot will activate it"
	}
	_, err := fmt.Fprintf(w, "the %s slot now contains %s; %s\n", r.Slot, cmdutil.ImageName(r.Version, r.ID), next)
	return err
}
