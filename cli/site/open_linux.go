package site

import (
	"errors"
	"io"
	"io/fs"
	"log/syslog"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	deploycmd "github.com/muster-edge/muster/cli/deploy"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/netboot"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/upgrade/boot"
)

// syslogTag is the journal tag for installation events.
const syslogTag = "muster-open"

// LinuxCommands returns the subcommands that need Linux.
func LinuxCommands() []*cobra.Command {
	return []*cobra.Command{cmdutil.AllowRunDir(newOpenCommand()), cmdutil.AllowRunDir(newCloseCommand())}
}

func newOpenCommand() *cobra.Command {
	var window deploycmd.WindowFlags
	var configName string
	var here bool
	var confirm *cmdutil.Confirmation
	c := &cobra.Command{
		Use: "open --max N", Args: cobra.NoArgs,
		Short: "Install new machines over PXE from this node",
		Long: `Serve this node's running image over PXE, so that machines with empty disks on its LAN
install it and join the site. The image must have passed its health check. The existing
DHCP server is used, and no registry is needed.

New machines receive this node's configuration without its hostname, role and disk. If
the site has a site-wide configuration, they receive only the part meant for workers. You
are asked to confirm the configuration. If p2p.join is approval, a master also approves
--max machines on the LAN.

Enrolment ends after --max machines, after --for, on Ctrl-C or with ` + "`muster site close`" + `.
It continues if your session ends; run the command again to reattach. Progress is also
written to the consoles and the journal (` + "`journalctl -t muster-open`" + `). The exit code is
3 if enrolment ends before --max machines are installed.`,
		Example: "  muster site open --max 3 --for 30m",
	}
	window.AddTo(c, time.Hour/2)
	confirm = deploycmd.AddJoinerFlags(c, &configName)
	c.Flags().BoolVar(&here, "here", false, "run in this process, with the configuration on standard input")
	c.Flags().Lookup("here").Hidden = true
	c.RunE = func(c *cobra.Command, _ []string) error {
		if window.IsEmpty() {
			return cmdutil.UsageError(errors.New("--max is required, and --max and --for must be positive; see " +
				"`muster site open --help`"))
		}
		sys, err := openRunningSystem(window.Interface) // report problems before prompting the user
		if err != nil {
			return err
		}
		defer sys.slot.Close() // read-only
		if here {
			_, configData, err := cmdutil.ReadConfig(c, "-")
			if err != nil {
				return err
			}
			return sys.serve(c, &window, configData)
		}
		configData, proceed, err := deploycmd.JoinerConfig(c, configName, confirm)
		if !proceed {
			return err
		}
		deploycmd.ApproveInstalled(c, api.ApprovalRequest{Machines: window.Machines, Hours: int(window.Duration.Hours()) + 1})
		task := machine.WindowTask(c, window.Args()...)
		if _, err := task.Job().Stop(c.Context()); err != nil { // the new task resumes its window
			return err
		}
		if handled, err := task.Run(configData); handled {
			return err
		}
		return sys.serve(c, &window, configData)
	}
	return c
}

// runningSystem is this machine's running image, as served to other machines.
type runningSystem struct {
	netboot.Options
	slot *os.File
}

// openRunningSystem opens the running image for PXE boot on an interface. The caller must close the slot.
func openRunningSystem(iface string) (s runningSystem, err error) {
	if s.slot, s.Files.Identity, err = machine.Local().OpenRunning(); err != nil {
		return s, cmdutil.OSError(err)
	}
	if s.Interface, err = deploycmd.ChooseInterface(iface); err == nil {
		s.Loaders, err = netboot.ReadLoaders(s.Files.Identity.Platform, netboot.LoaderDir)
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = errors.New("the running image does not include iPXE; build it with the Debian package ipxe (for " +
			"arm64, from Debian 13), or use `muster deploy netboot` on another machine")
	}
	if err != nil {
		_ = s.slot.Close() // read-only
	}
	return s, err
}

// serve installs machines with a configuration until the enrolment window is closed.
func (s runningSystem) serve(c *cobra.Command, window *deploycmd.WindowFlags, configData []byte) (err error) {
	s.Config = configData
	cfg, _, err := config.Parse("configuration", s.Config, cmdutil.CheckToken)
	if err != nil {
		return cmdutil.WrapInvalid(err)
	}
	// The installer needs the same hardware-specific kernel arguments as the installed system.
	s.Cmdline = deploy.JoinCmdline(cfg.Install.ExtraCmdline, deploycmd.DiskCmdline(c, cfg, s.Config))
	machine := machine.Local()
	dir := filepath.Join(machine.Run, "open")
	defer os.RemoveAll(dir) // it is on a tmpfs
	s.Files, err = netboot.LinkFiles(s.Files.Identity, s.slot, machine.Root, dir, boot.WriteNetworkInitrd)
	if err != nil {
		return cmdutil.OSError(err)
	}
	notify := newNotifier(c.ErrOrStderr())
	err = window.Serve(c, s.Options, filepath.Join(node.DefaultStateDir, "open.json"), notify)
	notify(s.Interface.Name, "enrolment is closed")
	return err
}

// newNotifier returns a function that writes installation events to the user's session, the consoles and the journal.
func newNotifier(session io.Writer) func(machine, msg string) {
	all := []io.Writer{session, boot.Consoles{}}
	if journal, err := syslog.New(syslog.LOG_NOTICE, syslogTag); err == nil {
		all = append(all, journal)
	}
	return func(machine, msg string) {
		for _, w := range all {
			deploycmd.PrintEvent(w, machine, msg)
		}
	}
}

func newCloseCommand() *cobra.Command {
	return &cobra.Command{
		Use: "close", Args: cobra.NoArgs,
		Short: "Stop installing new machines over PXE",
		Long: `Stop ` + "`muster site open`" + ` on this node. Machines that have already received their
configuration finish installing.`,
		RunE: func(c *cobra.Command, _ []string) error {
			msg := "enrolment is closed"
			if was, err := machine.WindowTask(c).Job().Stop(c.Context()); err != nil {
				return err
			} else if !was {
				msg = "enrolment was not open on this node"
			}
			return cmdutil.Println(c, msg)
		},
	}
}
