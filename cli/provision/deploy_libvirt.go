package provision

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade/contract"
)

func newDeployLibvirtCommand() *cobra.Command {
	flags := deployFlags{firmware: string(deploy.FirmwareBoth)} // upLibvirt derives it from the image
	var confirm *cmdutil.Confirmation
	var nodes int
	var down bool
	c := &cobra.Command{
		Use: "libvirt IMAGE --config FILE [--nodes N]", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteOneReference,
		Short: "Create a site of virtual machines with libvirt",
		Long: `Create the libvirt network "muster" and the virtual machines muster-n1 to muster-nN,
each with 2 GiB of memory. Requires root.

Run the command again to resume after an interruption, start stopped machines or add
machines. --down deletes the machines, their disks and the network.

` + cmdutil.ReferenceForms,
		Example: `  muster deploy libvirt ocifile:muster-os.tar --config site.yaml --nodes 4
  muster deploy libvirt --down`,
		RunE: func(c *cobra.Command, args []string) error {
			if down {
				fmt.Fprintln(c.ErrOrStderr(), "The site's virtual machines, their disks and their network will be deleted.")
				if proceed, err := confirm.Ask(c); !proceed {
					return err
				}
				return cmdutil.OSError(libvirt.Site{}.Down(c.Context()))
			}
			if confirm.DryRun() {
				return cmdutil.UsageError(errors.New("--dry-run applies only to --down"))
			}
			reference := imageArg(args)
			if reference == "" || flags.config == "" {
				return missingError(c, "IMAGE and --config")
			}
			if nodes < 1 || nodes > maxMachines {
				return cmdutil.UsageError(fmt.Errorf("--nodes must be between 1 and %d", maxMachines))
			}
			emulated, err := flags.upLibvirt(c, reference, nodes)
			if errors.Is(err, libvirt.ErrSiteMismatch) {
				return cmdutil.RefusedError(fmt.Errorf("%w; run `muster deploy libvirt --down` to delete them", err))
			}
			if err != nil {
				return cmdutil.OSError(cmdutil.WrapInterrupted(err,
					"run the same command to resume, or `muster deploy libvirt --down` to clean up"))
			}
			if emulated {
				fmt.Fprintln(c.ErrOrStderr(), "warning: KVM is unavailable for the image's architecture, so the "+
					"machines are emulated. Booting takes minutes, and Kubernetes may never become ready")
			}
			on := libvirt.MachineName(1) + " is running"
			if nodes > 1 {
				on = fmt.Sprintf("%s to %s are running", libvirt.MachineName(1), libvirt.MachineName(nodes))
			}
			return cmdutil.Printf(c, `%s
  virsh console %s           open the console (Ctrl-] to exit)
  virsh net-dhcp-leases %s      list the IP addresses
`, on, libvirt.MachineName(1), libvirt.NetworkName)
		},
	}
	flags.options = cmdutil.AddSourceFlags(c)
	cmdutil.AddPlatformFlag(c)
	c.Flags().StringVar(&flags.config, "config", "", "cloud-config of the site (\"-\" reads standard input)")
	c.Flags().IntVar(&nodes, "nodes", 4, "number of virtual machines")
	c.Flags().BoolVar(&down, "down", false, "delete the virtual machines, their disks and their network")
	confirm = cmdutil.AddConfirmFlags(c)
	return c
}

// maxMachines is far more than any host has memory for.
const maxMachines = 100

func (f *deployFlags) upLibvirt(c *cobra.Command, reference string, nodes int) (emulated bool, err error) {
	o, _, err := f.read(c, reference)
	if err != nil {
		return false, err
	}
	progress := startImageMeter(c, reference, &o.Options)
	defer progress.Close()
	o.Progress = progress.ShowProgress
	img, err := staging.Open(c.Context(), reference, o.Options)
	if err != nil {
		return false, err
	}
	id := img.Identity()
	if err := img.Close(); err != nil {
		return false, err
	}
	if contract.HasBIOS(id.Platform) { // BIOS boots faster
		o.Firmware = deploy.FirmwareBIOS
	}
	return libvirt.Site{
		Content: []string{id.ID, string(o.Config)}, Platform: id.Platform,
		Disk: func(ctx context.Context, path string) error {
			o.Out = path
			_, err := deploy.Disk(ctx, o)
			return err
		},
		Step: func(name string) { progress.Report(name, 0, 0) },
	}.Up(c.Context(), nodes)
}
