package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/login"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/roles"
)

const (
	defaultLibvirtName = "libvirt"
	// maxLibvirtName leaves room for a machine's number in its serial number.
	maxLibvirtName = 32
	// minMemoryMiB is what a worker needs (docs/requirements.md).
	minMemoryMiB = 1024
	// kvmBootTimeout is how long a boot with KVM may take. With some nested virtualisation, it hangs.
	kvmBootTimeout = 3 * time.Minute
)

// libvirtDown returns the command that deletes a site.
func libvirtDown(name string) string {
	if name == defaultLibvirtName {
		return "`muster deploy libvirt --down`"
	}
	return "`muster deploy libvirt --name " + name + " --down`"
}

// libvirtFlags holds the flags of `muster deploy libvirt`.
type libvirtFlags struct {
	image              Flags
	name, config, logs string
	keepConfig, noWait bool
	nodes              int
	hardware           libvirt.Hardware
	timeout            time.Duration
}

func newLibvirtCommand() *cobra.Command {
	flags := libvirtFlags{image: Flags{firmware: string(deploy.FirmwareBoth)}}
	var confirm *cmdutil.Confirmation
	var disks []string
	var down bool
	c := &cobra.Command{
		Use: "libvirt SOURCE [--nodes N]", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteOneReference,
		Short: "Create a site of virtual machines with libvirt",
		Long: `Create the virtual machines NAME-1 to NAME-N, wait until their image has passed its
health check and their site is healthy, and log in to it. SOURCE is an OS image, or a
file from ` + "`muster deploy disk` or `muster deploy iso`" + `. Requires root.

The configuration is that of --config, or else the one in the file. The VMs get a copy
with a new token, this computer as an admin, and no setting with which Muster would
contact your other sites or their services. The network is the /24 of the virtual IP.

Run it again to resume, to start stopped machines, or with more --nodes to add machines,
also from another SOURCE. --down deletes the site.

` + cmdutil.ReferenceForms,
		Example: `  muster deploy libvirt ocifile:muster-os.tar --nodes 3
  muster --site libvirt nodes
  muster deploy libvirt --down
  muster deploy libvirt installer.iso --name ci --uefi --tpm --disk 100G --logs logs`,
		RunE: func(c *cobra.Command, args []string) error {
			switch {
			case !roles.IsLabel(flags.name) || len(flags.name) > maxLibvirtName:
				return cmdutil.UsageError(fmt.Errorf("--name must be at most %d lower-case letters, digits and inner hyphens", maxLibvirtName))
			case down:
				return flags.removeSite(c, confirm)
			case confirm.DryRun():
				return cmdutil.UsageError(errors.New("--dry-run applies only to --down"))
			case cmdutil.OptionalArg(args) == "":
				return cmdutil.UsageError(fmt.Errorf("SOURCE is required; see `%s --help`", c.CommandPath()))
			case flags.nodes < 1 || flags.nodes > libvirt.MaxMachines:
				return cmdutil.UsageError(fmt.Errorf("--nodes must be between 1 and %d", libvirt.MaxMachines))
			case flags.hardware.MemoryMiB < minMemoryMiB:
				return cmdutil.UsageError(fmt.Errorf("--memory must be at least %d (MiB)", minMemoryMiB))
			case len(disks) > libvirt.MaxExtraDisks:
				return cmdutil.UsageError(fmt.Errorf("--disk may be given at most %d times", libvirt.MaxExtraDisks))
			case flags.timeout <= 0:
				return cmdutil.UsageError(errors.New("--timeout must be positive"))
			}
			for _, disk := range disks {
				size, err := parseSize(disk)
				if err != nil || size < 1<<20 {
					return cmdutil.UsageError(fmt.Errorf("--disk %q: must be a number with the suffix M, G or T, such as 8G", disk))
				}
				flags.hardware.ExtraDisks = append(flags.hardware.ExtraDisks, size)
			}
			return flags.explain(flags.run(c, args[0]))
		},
	}
	flags.image.options = cmdutil.AddSourceFlags(c)
	cmdutil.AddPlatformFlag(c)
	f := c.Flags()
	f.StringVar(&flags.name, "name", defaultLibvirtName, "`NAME` of the site, and prefix of its machines")
	f.StringVar(&flags.config, "config", "", "cloud-config to use instead of the one in SOURCE (\"-\" reads standard input)")
	f.BoolVar(&flags.keepConfig, "keep-config", false, "use the configuration unchanged, so that the VMs are part of the real site")
	f.IntVar(&flags.nodes, "nodes", 3, "number of virtual machines")
	f.IntVar(&flags.hardware.MemoryMiB, "memory", 4096, "memory of each new machine, in MiB")
	f.StringArrayVar(&disks, "disk", nil, "give each new machine a further, empty disk of this `SIZE`, such as 100G; may be repeated")
	f.BoolVar(&flags.hardware.UEFI, "uefi", false, "boot new machines with UEFI instead of BIOS")
	f.BoolVar(&flags.hardware.TPM, "tpm", false, "give each new machine a TPM 2.0")
	f.BoolVar(&flags.hardware.Emulated, "emulate", false, "do not use KVM, even if libvirt offers it")
	f.BoolVar(&flags.noWait, "no-wait", false, "do not wait for the site, for example to add its other machines from another SOURCE")
	f.DurationVar(&flags.timeout, "timeout", 30*time.Minute, "how long to wait for each step")
	f.StringVar(&flags.logs, "logs", "",
		"save the consoles and a support bundle in `DIR` (default: only after a failure, in a temporary directory)")
	f.BoolVar(&down, "down", false, "delete the site")
	confirm = cmdutil.AddConfirmFlags(c)
	return c
}

// explain adds the next step and the exit code to an error of run.
func (f libvirtFlags) explain(err error) error {
	switch {
	case errors.Is(err, libvirt.ErrSiteMismatch):
		return cmdutil.RefusedError(fmt.Errorf("%w; choose another --name, or run %s to delete them", err, libvirtDown(f.name)))
	case errors.Is(err, libvirt.ErrSubnetInUse):
		return cmdutil.RefusedError(fmt.Errorf("%w; remove that network, or use a --config whose kubevip.eip is in another /24", err))
	case errors.Is(err, libvirt.ErrNameTaken), errors.Is(err, libvirt.ErrNotIsolated):
		return cmdutil.RefusedError(err)
	case errors.Is(err, deploy.ErrNotAMedium):
		return cmdutil.UsageError(fmt.Errorf("%w; for an OCI archive, use ocifile:FILE", err))
	}
	return cmdutil.OSError(cmdutil.WrapInterrupted(err, "run the same command to resume, or "+libvirtDown(f.name)+" to clean up"))
}

func (f libvirtFlags) removeSite(c *cobra.Command, confirm *cmdutil.Confirmation) error {
	fmt.Fprintf(c.ErrOrStderr(), "The virtual machines of the site %s, their disks, their network and the generated files "+
		"will be deleted.\n", f.name)
	if proceed, err := confirm.Ask(c); !proceed {
		return err
	}
	site := libvirt.Site{Name: f.name}
	if f.logs != "" {
		f.saveLogs(c, site)
	}
	if err := site.Down(c.Context()); err != nil {
		return cmdutil.OSError(err)
	}
	files, err := loadLibvirtFiles(f.name)
	if err != nil {
		return err
	}
	if files.checkName() == nil {
		err = login.RemoveContext(f.name)
	}
	return errors.Join(err, files.remove())
}

func (f libvirtFlags) run(c *cobra.Command, reference string) error {
	files, err := loadLibvirtFiles(f.name)
	if err != nil {
		return err
	}
	if err := cmp.Or(files.checkNoFleet(), files.checkName()); err != nil {
		return err
	}
	source, err := f.openSource(c, reference)
	if err != nil {
		return err
	}
	given, err := f.readConfig(c, source)
	if err != nil {
		return err
	}
	site := libvirt.Site{Name: f.name, Hardware: f.hardware}
	if site.Routes, err = libvirt.HostRoutes(); err != nil {
		return err
	}
	size, err := site.Size(c.Context())
	if err != nil {
		return err
	}
	f.nodes = max(f.nodes, size) // the site is healthy only with all its machines
	exists := size > 0
	if exists {
		err = f.checkSameConfig(files, given)
	} else {
		err = f.configureNewSite(c, files, site, given)
	}
	if err != nil {
		return err
	}
	cfg, err := f.applyConfig(c, files, source)
	if err != nil {
		return err
	}
	site.Network = files.Network

	meter := cmdutil.StartImageMeter(c, reference, &source.Options)
	defer meter.Close()
	source.Progress = meter.ShowProgress
	site.Step = func(name string) { meter.Report(name, 0, 0) }
	if err := f.plan(c.Context(), &site, source); err != nil {
		return err
	}
	site.Source.Write = func(ctx context.Context, path string) error {
		if err := source.write(ctx, path, f.keepConfig); err != nil || exists {
			return err
		}
		return files.create(cfg)
	}
	if err := site.Up(c.Context(), f.nodes); err != nil {
		return err
	}
	return f.await(c, meter, site, files)
}

// await waits until the site is healthy or, with --no-wait, until a machine has booted. It reports the result.
func (f libvirtFlags) await(c *cobra.Command, meter *cmdutil.Meter, site libvirt.Site, files *libvirtFiles) error {
	if site.Emulated && !f.hardware.Emulated {
		meter.Warn("KVM is unavailable for the image's architecture, so the machines are emulated. " +
			"Booting takes minutes, and Kubernetes may never become ready")
	}
	meter.Report("wait for the machines to boot", 0, 0)
	err := site.WhileRunning(c.Context(), f.nodes, func(running context.Context) error {
		if err := f.waitForBoot(running, site); err != nil || f.noWait {
			return err
		}
		meter.Close()
		return f.logIn(running, c, files.client, site)
	})
	meter.Close()
	if err != nil || f.logs != "" {
		f.saveLogs(c, site)
	}
	switch {
	case err != nil:
		return err
	case f.noWait:
		return cmdutil.Printf(c, "The machines are running. Repeat the command without --no-wait to wait for their site.\n")
	}
	return cmdutil.Printf(c, "The site is healthy. Its configuration is in %s.\n", files.path(libvirtConfigFile))
}

// waitForBoot returns once a machine has obtained an address.
func (f libvirtFlags) waitForBoot(ctx context.Context, site libvirt.Site) error {
	for start := time.Now(); ; {
		switch hasBooted, err := site.HasBooted(ctx); {
		case err != nil && time.Since(start) > kvmBootTimeout:
			return err
		case err != nil: // the machines keep booting while libvirtd restarts
		case hasBooted:
			return nil
		case !site.Emulated && time.Since(start) > kvmBootTimeout:
			return cmdutil.TimeoutError(fmt.Errorf("no machine has booted. If this host is itself a VM, its KVM may be "+
				"broken: run %s, and try again with --emulate", libvirtDown(site.Name)))
		case time.Since(start) > f.timeout:
			return cmdutil.TimeoutError(fmt.Errorf("no machine has booted; see %s", site.Machines(1)[0].ConsoleLog()))
		}
		if err := process.Sleep(ctx, 5*time.Second); err != nil {
			return err
		}
	}
}

// logIn is `muster login --yes --replace`, because only the site's own machines are on their network.
func (f libvirtFlags) logIn(ctx context.Context, c *cobra.Command, laptop client.Config, site libvirt.Site) error {
	known, err := laptop.Site(site.Name)
	if err != nil {
		return err
	}
	l := login.Login{Command: c, Config: laptop, Site: known, Replace: true, Machines: f.nodes, Timeout: f.timeout}
	for _, m := range site.Machines(f.nodes) {
		l.Addresses = append(l.Addresses, netip.AddrPortFrom(m.Address, address.DefaultPort).String())
	}
	if _, err := l.Pin(ctx); err != nil {
		return err
	}
	return l.Connect(ctx)
}
