package deploy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/netboot"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/image"
)

func newNetbootCommand() *cobra.Command {
	flags := Flags{firmware: string(deploy.FirmwareBoth)} // detected for each machine
	var dir string
	var window WindowFlags
	c := &cobra.Command{
		Use: "netboot IMAGE --config FILE --max N", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteOneReference,
		Short: "Install machines over PXE",
		Long: `Run a PXE server alongside the LAN's existing DHCP server. Each machine that boots from
the network installs the image and the configuration on its smallest suitable empty disk,
and reboots as a node.

Enrolment ends after --max machines or after --for. If it ends early, the exit code is
3. After an interruption, run the same command to resume; no machine is counted or
installed twice.

Requires root, UDP ports 67, 69 and 4011, and TCP port 4011.

` + cmdutil.ReferenceForms,
		Example: "  muster deploy netboot registry.example/os:v8 --config site.yaml --max 5 --for 2h",
	}
	f := c.Flags()
	f.StringVar(&flags.config, "config", "", "cloud-config to install on the machines (\"-\" reads standard input)")
	f.StringVar(&flags.Cmdline, "cmdline", "", "extra kernel arguments for the installer; visible to anyone on the LAN")
	window.AddTo(c, 2*time.Hour)
	f.StringVar(&dir, "state-dir", "/var/lib/muster/netboot",
		"directory for the boot files and the list of installed machines")
	flags.options = cmdutil.AddSourceFlags(c)
	cmdutil.AddPlatformFlag(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		reference := cmdutil.OptionalArg(args)
		if reference == "" || flags.config == "" || window.IsEmpty() {
			return cmdutil.MissingError(c, "IMAGE, --config and --max")
		}
		o, cfg, err := flags.Read(c, reference, config.ByInstaller)
		if err != nil {
			return err
		}
		opts := netboot.Options{Config: o.Config, Cmdline: deploy.JoinCmdline(o.ExtraCmdline, DiskCmdline(c, cfg, o.Config))}
		if opts.Interface, err = ChooseInterface(window.Interface); err != nil {
			return err
		}
		unlock, err := netboot.LockDir(dir)
		if err != nil {
			return cmdutil.OSError(err)
		}
		defer unlock()
		if opts.Files, err = netbootFiles(c, reference, o.Options, dir); err != nil {
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "no machine was enrolled"))
		}
		opts.Loaders, err = netboot.ReadLoaders(opts.Files.Identity.Platform, opts.Files.Dir, netboot.LoaderDir)
		if err != nil {
			return fmt.Errorf("%w; neither the image nor this machine has it. On Debian or Ubuntu, run `apt-get "+
				"install ipxe` (arm64 needs the package from Debian 13)", err)
		}
		return window.Serve(c, opts, filepath.Join(dir, netboot.WindowFile), func(machine, msg string) {
			PrintEvent(c.ErrOrStderr(), machine, msg)
		})
	}
	return c
}

// DiskCmdline returns the kernel arguments that pass the configured disk selection to installers. It resolves
// config_url, which may contain that selection.
func DiskCmdline(c *cobra.Command, cfg *config.Config, text []byte) string {
	if cfg.ConfigURL != "" {
		if whole, err := config.Resolve(c.Context(), text, config.HTTPFetcher{}, cmdutil.CheckToken); err == nil {
			cfg = whole
		}
	}
	params := cfg.DiskCmdline()
	if params == "" {
		fmt.Fprintln(c.ErrOrStderr(), "warning: the target disk is not known in advance, for example because "+
			"config_url could not be fetched. Machines that already have an OS will also receive the configuration "+
			"and count towards --max.")
	}
	return params
}

// WindowFlags configures an enrolment window: the number of machines, the duration and the interface.
type WindowFlags struct {
	Machines  int
	Duration  time.Duration
	Interface string
	Output    *cmdutil.Format
}

// AddTo adds the flags to c. duration is the default of --for.
func (w *WindowFlags) AddTo(c *cobra.Command, duration time.Duration) {
	f := c.Flags()
	f.IntVar(&w.Machines, "max", 0, "maximum number of machines to install")
	f.DurationVar(&w.Duration, "for", duration, "duration of the enrolment period")
	f.StringVar(&w.Interface, "interface", "", "network interface to serve on (required if there are several)")
	w.Output = cmdutil.AddOutputFlag(c)
}

// IsEmpty reports whether the window admits no machine.
func (w *WindowFlags) IsEmpty() bool { return w.Machines <= 0 || w.Duration <= 0 }

// Serve installs machines until the window closes. The window is persisted at path, and notify receives each machine's
// events.
func (w *WindowFlags) Serve(
	c *cobra.Command, opts netboot.Options, path string, notify func(machine, msg string),
) (err error) {
	if opts.Window, err = netboot.OpenWindow(path, w.Machines, w.Duration, notify); err != nil {
		return err
	}
	id := opts.Files.Identity
	opts.Ready = func() {
		notify(opts.Interface.Name, fmt.Sprintf("serving %s at %s to at most %d machines until %s; power them on "+
			"now",
			cmdutil.ImageName(id.Version, id.ID), opts.Interface.Address.Addr(), w.Machines,
			opts.Window.Deadline().Format(time.TimeOnly)))
		if admitted := len(opts.Window.Installations()); admitted > 0 {
			notify(opts.Interface.Name, fmt.Sprintf("resuming; machines enrolled so far: %d", admitted))
		}
	}
	cause := netboot.Serve(c.Context(), opts)
	if cause != nil && !errors.Is(cause, netboot.ErrWindowExpired) && !errors.Is(cause, context.Canceled) {
		return cmdutil.OSError(cause)
	}
	return printNetbootSummary(c.OutOrStdout(), opts.Window.Installations(), w.Machines, cause, *w.Output)
}

// ChooseInterface returns the NIC to serve on. name may be empty.
func ChooseInterface(name string) (netboot.Interface, error) {
	ifaces, err := netboot.Interfaces()
	if err != nil {
		return netboot.Interface{}, err
	}
	iface, err := netboot.ChooseInterface(ifaces, name)
	if err != nil {
		return iface, cmdutil.UsageError(err)
	}
	return iface, nil
}

// netbootFiles returns the image's boot files, creating them on first use.
func netbootFiles(
	c *cobra.Command, reference string, options image.Options, dir string,
) (files netboot.Files, err error) {
	progress := cmdutil.StartImageMeter(c, reference, &options)
	defer progress.Close()
	opened, err := staging.Open(c.Context(), reference, options)
	if err != nil {
		return files, err
	}
	defer func() { err = errors.Join(err, opened.Close()) }()
	return netboot.MakeFiles(c.Context(), opened, dir, netboot.FilesOptions{
		Modules:  boot.WriteNetworkInitrd,
		Progress: progress.ShowProgress,
	})
}

// PrintEvent prints a timestamped event about a machine.
func PrintEvent(w io.Writer, machine, msg string) {
	fmt.Fprintf(w, "%s  %s  %s\n", time.Now().Format(time.TimeOnly), machine, msg)
}

// printNetbootSummary prints the progress of all machines. cause is why the enrolment window closed, or nil if the
// maximum number of machines was installed.
func printNetbootSummary(w io.Writer, all []netboot.Installation, machines int, cause error, output cmdutil.Format) error {
	if output.IsStructured() {
		if err := output.Encode(w, all); err != nil {
			return err
		}
	} else if len(all) > 0 {
		header := []string{"MACHINE", "MAC", "STEP", "SINCE", "CONFIG FETCHES", "WAITING FOR"}
		if err := api.WriteTable(w, header, all, func(m netboot.Installation) []string {
			return []string{
				m.Name(), m.MACs[0], string(m.Step), m.Since.Format(time.TimeOnly), strconv.Itoa(m.ConfigFetches),
				strings.Join(m.WaitingFor, " "),
			}
		}); err != nil {
			return err
		}
	}
	if cause == nil {
		return nil
	}
	installed := 0
	for _, m := range all {
		if m.IsDone() {
			installed++
		}
	}
	next := fmt.Sprintf("the enrolment period has expired: %d of %d machines are installed; run the command "+
		"again with --max %d",
		installed, machines, machines-installed)
	if errors.Is(cause, context.Canceled) {
		next = fmt.Sprintf("interrupted: %d of %d machines are installed; run the same command to resume",
			installed, machines)
	}
	return cmdutil.TimeoutError(errors.New(next))
}

// Args returns the equivalent `muster site open` arguments for the background process.
func (w *WindowFlags) Args() []string {
	args := []string{
		"site", "open", "--max=" + strconv.Itoa(w.Machines), "--for=" + w.Duration.String(), "--interface=" + w.Interface,
	}
	if w.Output.IsStructured() {
		args = append(args, "--output="+string(*w.Output))
	}
	return args
}
