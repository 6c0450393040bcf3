package machine

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/syslog"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/netboot"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/internal/cli/provision"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/upgrade/boot"
)

// openTag marks in the journal what happens to machines.
const openTag = "muster-open"

func newSiteOpenCommand() *cobra.Command {
	var window provision.WindowFlags
	var configName string
	var yes, here bool
	c := &cobra.Command{
		Use: "open --max N", Args: cobra.NoArgs,
		Short: "Let this machine install empty machines beside it",
		Long: `Let this machine install the empty machines beside it, which start from the network. They
get the image that runs here, if it has proved good, and join this site. No laptop and no
registry are needed, only the DHCP server that is there.

A new machine gets what this one has in /oem, but for its name, its role and its disk. Of a
configuration that the site has applied, it gets only the worker part. What is sent is shown
first, and nothing is sent before you say so; --yes does not ask.

At most --max machines are let in, and nobody after --for. What happens to each is printed
here, in the journal (` + "`journalctl -t muster-open`" + `) and on every console of this machine.

Ctrl-C closes the site again, and so does ` + "`muster site close`" + `. The end of your session does
not: the same command shows it again. With a larger --max it lets in more.

Exit code 0: --max machines are installed. Exit code 3: the site was closed before.`,
		Example: "  muster site open --max 3 --for 30m",
	}
	window.Add(c, time.Hour/2)
	newcomerFlags(c, &configName, &yes)
	c.Flags().BoolVar(&here, "here", false, "do it in this process, with the configuration from standard input")
	if err := c.Flags().MarkHidden("here"); err != nil {
		panic(err) // it is there
	}
	c.RunE = func(c *cobra.Command, _ []string) error {
		if window.Empty() {
			return cmdutil.Usage(errors.New("for how many machines? --max N; see `muster site open --help`"))
		}
		served, err := thisSystem(window.Card) // what is wrong with it is said before a person is asked
		if err != nil {
			return err
		}
		defer served.slot.Close() // only read
		if here {
			_, configuration, err := cmdutil.ReadConfig(c, "-")
			if err != nil {
				return err
			}
			return served.letIn(c, &window, configuration)
		}
		configuration, err := configurationFor(c, configName, yes)
		if err != nil {
			return err
		}
		work := openWindow(c, window.Args()...)
		if _, err := work.job().Stop(c.Context()); err != nil { // its window goes on
			return err
		}
		if taken, err := work.run(configuration); taken {
			return err
		}
		return served.letIn(c, &window, configuration)
	}
	return c
}

// runningSystem is the image that this machine runs, for others.
type runningSystem struct {
	netboot.Options
	slot *os.File
}

// thisSystem returns what others can start from behind a network card. The caller closes the slot.
func thisSystem(card string) (s runningSystem, err error) {
	if s.slot, s.Files.Identity, err = thisMachine().OpenRunning(); err != nil {
		return s, cmdutil.OSError(err)
	}
	if s.Card, err = provision.ChooseCard(card); err == nil {
		s.Loaders, err = netboot.ReadLoaders(s.Files.Identity.Platform, netboot.LoaderDir)
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = errors.New("the image that runs here has no iPXE, which new machines load first: build it with Debian's package ipxe, for arm64 that of Debian 13; or use `muster deploy netboot` on a laptop")
	}
	if err != nil {
		_ = s.slot.Close() // only read
	}
	return s, err
}

// letIn installs machines with a configuration until the window is closed.
func (s runningSystem) letIn(c *cobra.Command, window *provision.WindowFlags, configuration []byte) (err error) {
	s.Config = configuration
	cfg, _, err := config.Parse("configuration", s.Config, cmdutil.CheckToken)
	if err != nil {
		return cmdutil.Invalid(err)
	}
	// What the hardware needs once installed, it needs before.
	s.Cmdline = deploy.Cmdline(cfg.Install.ExtraCmdline, provision.DiskWords(c, cfg, s.Config))
	machine := thisMachine()
	dir := filepath.Join(machine.Run, "open")
	defer os.RemoveAll(dir) // it is in memory
	s.Files, err = netboot.LinkFiles(s.Files.Identity, s.slot, machine.Root, dir, boot.WriteNetworkInitrd)
	if err != nil {
		return cmdutil.OSError(err)
	}
	tell := tellAll(c.ErrOrStderr())
	err = window.Serve(c, s.Options, filepath.Join(node.DefaultStateDir, "open.json"), tell)
	tell(s.Card.Name, "the site is closed: nobody is let in any more")
	return err
}

// tellAll says what happens to machines to whoever opened the site, on the consoles, and in the journal.
func tellAll(session io.Writer) func(who, what string) {
	all := []io.Writer{session, provision.Consoles}
	if journal, err := syslog.New(syslog.LOG_NOTICE, openTag); err == nil {
		all = append(all, journal)
	}
	return func(who, what string) {
		for _, w := range all {
			provision.TellOf(w, who, what)
		}
	}
}

// openWindow is the window of this machine, which the session of whoever opens it may not outlive.
func openWindow(c *cobra.Command, args ...string) *background {
	return &background{Command: c, name: "window", args: args, rest: "the same command opens it again"}
}

func newSiteCloseCommand() *cobra.Command {
	return &cobra.Command{
		Use: "close", Args: cobra.NoArgs,
		Short: "Let no more machines in",
		Long: `End ` + "`muster site open`" + ` on this machine before its time. Machines that have their configuration go
on by themselves.`,
		RunE: func(c *cobra.Command, _ []string) error {
			said := "this machine lets nobody in any more"
			if was, err := openWindow(c).job().Stop(c.Context()); err != nil {
				return err
			} else if !was {
				said = "this machine did not let anybody in"
			}
			_, err := fmt.Fprintln(c.OutOrStdout(), said)
			return err
		},
	}
}
