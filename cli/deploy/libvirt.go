package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/login"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/upgrade/contract"
)

const (
	libvirtDown = "`muster deploy libvirt --down`"
	// minMemoryMiB is what a worker needs (docs/requirements.md).
	minMemoryMiB = 1024
	// kvmBootTimeout is how long a boot with KVM may take. With some nested virtualisation, it hangs.
	kvmBootTimeout = 3 * time.Minute
)

// libvirtFlags holds the flags of `muster deploy libvirt`.
type libvirtFlags struct {
	image            Flags
	config           string
	nodes, memoryMiB int
	emulate          bool
	timeout          time.Duration
}

func newLibvirtCommand() *cobra.Command {
	flags := libvirtFlags{image: Flags{firmware: string(deploy.FirmwareBoth)}}
	var confirm *cmdutil.Confirmation
	var down bool
	c := &cobra.Command{
		Use: "libvirt IMAGE [--nodes N]", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteOneReference,
		Short: "Create a site of virtual machines with libvirt",
		Long: `Create the virtual machines muster-n1 to muster-nN, wait until their site is healthy,
and log in to it, which adds a context to your kubeconfig. Its name is libvirt. Requires root.

The command generates what --config omits: a token, three masters if there are at
least three nodes, a virtual IP, and admin access for this machine's key.

Run it again to resume after an interruption, start stopped machines or add workers.
--down deletes the machines, their network and storage pool, and the generated files.

` + cmdutil.ReferenceForms,
		Example: `  muster deploy libvirt ocifile:muster-os.tar --nodes 3
  muster --site libvirt nodes
  muster deploy libvirt --down`,
		RunE: func(c *cobra.Command, args []string) error {
			switch {
			case down:
				return removeLibvirtSite(c, confirm)
			case confirm.DryRun():
				return cmdutil.UsageError(errors.New("--dry-run applies only to --down"))
			case cmdutil.OptionalArg(args) == "":
				return cmdutil.UsageError(fmt.Errorf("IMAGE is required; see `%s --help`", c.CommandPath()))
			case flags.nodes < 1 || flags.nodes > libvirt.MaxMachines:
				return cmdutil.UsageError(fmt.Errorf("--nodes must be between 1 and %d", libvirt.MaxMachines))
			case flags.memoryMiB < minMemoryMiB:
				return cmdutil.UsageError(fmt.Errorf("--memory must be at least %d (MiB)", minMemoryMiB))
			case flags.timeout <= 0:
				return cmdutil.UsageError(errors.New("--timeout must be positive"))
			}
			err := flags.run(c, args[0])
			switch {
			case errors.Is(err, libvirt.ErrSiteMismatch):
				return cmdutil.RefusedError(fmt.Errorf("%w; run %s to delete them", err, libvirtDown))
			case errors.Is(err, libvirt.ErrNameTaken):
				return cmdutil.RefusedError(err)
			}
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "run the same command to resume, or "+libvirtDown+" to clean up"))
		},
	}
	flags.image.options = cmdutil.AddSourceFlags(c)
	cmdutil.AddPlatformFlag(c)
	f := c.Flags()
	f.StringVar(&flags.config, "config", "", "cloud-config with further settings (\"-\" reads standard input)")
	f.IntVar(&flags.nodes, "nodes", 3, "number of virtual machines")
	f.IntVar(&flags.memoryMiB, "memory", 4096, "memory of each new machine, in MiB")
	f.BoolVar(&flags.emulate, "emulate", false, "do not use KVM, even if libvirt offers it")
	f.DurationVar(&flags.timeout, "timeout", 30*time.Minute, "how long to wait for each step")
	f.BoolVar(&down, "down", false, "delete the site")
	confirm = cmdutil.AddConfirmFlags(c)
	return c
}

func removeLibvirtSite(c *cobra.Command, confirm *cmdutil.Confirmation) error {
	fmt.Fprintln(c.ErrOrStderr(), "The site's virtual machines, their disks, their network and the generated files will be deleted.")
	if proceed, err := confirm.Ask(c); !proceed {
		return err
	}
	if err := (libvirt.Site{}).Down(c.Context()); err != nil {
		return cmdutil.OSError(err)
	}
	files, err := loadLibvirtFiles()
	if err != nil {
		return err
	}
	if files.checkName() == nil {
		err = login.RemoveContext(libvirtSite)
	}
	return errors.Join(err, files.remove())
}

func (f libvirtFlags) run(c *cobra.Command, reference string) error {
	ctx := c.Context()
	o, _, err := f.image.Read(c, reference, config.ByDiskImage)
	if err != nil {
		return err
	}
	files, err := loadLibvirtFiles()
	if err != nil {
		return err
	}
	if err := cmp.Or(files.checkNoFleet(), files.checkName()); err != nil {
		return err
	}
	text, cfg, err := f.completeConfig(c, files)
	if err != nil {
		return err
	}
	if err := setConfig(&o, text, cfg); err != nil {
		return err
	}
	meter := cmdutil.StartImageMeter(c, reference, &o.Options)
	defer meter.Close()
	o.Progress = meter.ShowProgress
	site, err := f.plan(ctx, &o)
	if err != nil {
		return err
	}
	site.Step = func(name string) { meter.Report(name, 0, 0) }
	site.Disk = func(ctx context.Context, path string) error {
		o.Out = path
		built, err := deploy.Disk(ctx, o)
		if err != nil {
			return err
		}
		if !slices.Contains(site.Content, built.Identity.ID) {
			return fmt.Errorf("%s changed while the disk was built. Repeat the command", reference)
		}
		return files.create(text, cfg)
	}
	if err := site.Up(ctx, f.nodes); err != nil {
		return err
	}
	if site.Emulated && !f.emulate {
		meter.Warn("KVM is unavailable for the image's architecture, so the machines are emulated. " +
			"Booting takes minutes, and Kubernetes may never become ready")
	}
	meter.Report("wait for the machines to boot", 0, 0)
	err = site.WhileRunning(ctx, f.nodes, func(running context.Context) error {
		if err := f.waitForBoot(running, site); err != nil {
			return err
		}
		meter.Close()
		if err := f.logIn(running, c, files.client); err != nil {
			return fmt.Errorf("%w. The first machine's console is in %s", err, libvirt.Machines(1)[0].ConsoleLog())
		}
		return nil
	})
	if err != nil {
		return err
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
				"broken: run %s, and try again with --emulate", libvirtDown))
		case time.Since(start) > f.timeout:
			return cmdutil.TimeoutError(fmt.Errorf("no machine has booted; see %s", libvirt.Machines(1)[0].ConsoleLog()))
		}
		if err := process.Sleep(ctx, 5*time.Second); err != nil {
			return err
		}
	}
}

// logIn is `muster login --yes --replace`, because only the site's own machines are on their network.
func (f libvirtFlags) logIn(ctx context.Context, c *cobra.Command, laptop client.Config) error {
	site, err := laptop.Site(libvirtSite)
	if err != nil {
		return err
	}
	l := login.Login{Command: c, Config: laptop, Site: site, Replace: true, Machines: f.nodes, Timeout: f.timeout}
	for _, m := range libvirt.Machines(f.nodes) {
		l.Addresses = append(l.Addresses, netip.AddrPortFrom(m.Address, address.DefaultPort).String())
	}
	if _, err := l.Pin(ctx); err != nil {
		return err
	}
	return l.Connect(ctx)
}

// completeConfig returns the cloud-config of the machines.
func (f libvirtFlags) completeConfig(c *cobra.Command, files *libvirtFiles) (_ []byte, _ *config.Config, err error) {
	name, text := "", []byte("#cloud-config\nk3s:\n  enabled: true\n")
	if f.config != "" {
		if name, text, err = cmdutil.ReadConfig(c, f.config); err != nil {
			return nil, nil, err
		}
	}
	cfg, _, err := config.Parse(name, text, cmdutil.CheckToken) // some warnings do not apply to the complete file
	if err != nil {
		return nil, nil, cmdutil.WrapInvalid(err)
	}
	remedy := "The site was created with more nodes; to start again, run " + libvirtDown
	if files.Nodes <= f.nodes {
		remedy = "Change --nodes or the configuration"
	}
	if files.Token == "" {
		if files.Defaults, err = libvirt.NewDefaults(f.nodes); err != nil {
			return nil, nil, err
		}
	}
	key, err := files.client.Key()
	if err != nil {
		return nil, nil, err
	}
	if text, err = files.Complete(text, cfg, key.ID().String()); err != nil {
		return nil, nil, cmdutil.UsageError(err)
	}
	if cfg, err = cmdutil.ParseConfig(c, "generated configuration", text); err != nil {
		return nil, nil, err
	}
	cmdutil.WarnForMethod(c, cfg, config.ByDiskImage)
	if err := libvirt.CheckConfig(cfg, f.nodes); err != nil {
		return nil, nil, cmdutil.UsageError(fmt.Errorf("the site can never form with --nodes %d: %w. %s", f.nodes, err, remedy))
	}
	return text, cfg, nil
}

// plan returns the site for an image, and adapts the disk's options to its machines.
func (f libvirtFlags) plan(ctx context.Context, o *deploy.DiskOptions) (libvirt.Site, error) {
	img, err := staging.Open(ctx, o.Image, o.Options)
	if err != nil {
		return libvirt.Site{}, err
	}
	id := img.Identity()
	if contract.HasBIOS(id.Platform) { // BIOS boots faster
		o.Firmware = deploy.FirmwareBIOS
	}
	site := libvirt.Site{Platform: id.Platform, CPUs: 2, MemoryMiB: f.memoryMiB}
	if site.Emulated = f.emulate || !site.HasKVM(ctx); site.Emulated {
		o.ExtraCmdline = deploy.JoinCmdline(smoketest.EmulatedCmdline, o.ExtraCmdline)
	}
	if site.Emulated && runtime.NumCPU() < site.CPUs*f.nodes {
		site.CPUs = 1 // an emulated CPU spins on a lock while the host has descheduled its holder
	}
	site.Content = []string{id.ID, string(o.Config), o.ExtraCmdline}
	return site, img.Close()
}
