package provision

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/deploy/takeover"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/staging"
)

func newDeployTakeoverCommand() *cobra.Command {
	flags := deployFlags{firmware: string(deploy.FirmwareBoth)} // detected by the installer
	c := &cobra.Command{
		Use: "takeover IMAGE [USER@]HOST --config FILE", Args: cobra.MaximumNArgs(2),
		ValidArgsFunction: cmdutil.CompleteOneReference,
		Short:             "Replace the OS of a Linux machine over SSH",
		Long: `Replace the operating system of a Linux machine over SSH. The machine keeps its IP
addresses and SSH host keys; all other data on its system disk is lost.

After preflight checks and your confirmation, the machine boots the installer from
memory. Until the installer writes to the disk, a reboot restores the old system. Once
the installer is running, you can interrupt this command.

A machine that is already a node keeps its identity and waits for a coordinated reboot;
--config must have its site's token.

Requires root on this machine. Your SSH configuration applies, and USER must be root or
have passwordless sudo.

` + cmdutil.ReferenceForms,
		Example: "  muster deploy takeover registry.example/os:v8 root@203.0.113.7 --config site.yaml",
	}
	f := c.Flags()
	f.StringVar(&flags.config, "config", "", "cloud-config to install on the machine (\"-\" reads standard input)")
	confirm := cmdutil.AddConfirmFlags(c)
	flags.options = cmdutil.AddSourceFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		if len(args) < 2 || args[0] == "" || flags.config == "" {
			return missingError(c, "IMAGE, HOST and --config")
		}
		reference, host := args[0], args[1]
		o, cfg, err := flags.read(c, reference)
		if err != nil {
			return err
		}
		if cfg.P2P.NetworkToken == "" && !cfg.K3s.Enabled {
			return cmdutil.UsageError(errors.New("the configuration must set p2p.network_token, or k3s.enabled " +
				"for a standalone machine"))
		}
		ssh := takeover.SSH{Target: host}
		follow, err := takeOver(c, ssh, reference, o, deploy.DiskSelector{Device: cfg.Install.Device, Sizes: o.Sizes}, confirm)
		if err != nil || !follow {
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "nothing was changed on "+host))
		}
		return followInstaller(c, ssh)
	}
	return c
}

// takeOver boots a remote machine into the image's installer. follow is true if the installer's output can be followed
// over SSH.
func takeOver(
	c *cobra.Command, ssh takeover.SSH, reference string, o deploy.DiskOptions, selector deploy.DiskSelector,
	confirm *cmdutil.Confirmation,
) (follow bool, err error) {
	progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
	defer progress.Close()
	progress.Report("connect to "+ssh.Target, 0, 0)
	progress.Pause() // ssh may ask for a password
	session, err := takeover.Connect(c.Context(), ssh)
	if err != nil {
		return false, err
	}
	defer session.Close() // the failing call reports any error
	dir, err := os.MkdirTemp("", "muster-takeover-")
	if err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)
	o.Options.Platform, o.Options.Progress = session.Platform, progress.ShowProgress
	progress.Report("open "+reference, 0, 0)
	opened, err := staging.Open(c.Context(), reference, o.Options)
	if err != nil {
		return false, err
	}
	defer opened.Close() // read-only
	image, err := takeover.Prepare(c.Context(), opened, dir, progress.ShowProgress)
	if err != nil {
		return false, err
	}
	req := takeover.Request{Disk: selector, Config: o.Config, Cmdline: o.ExtraCmdline}
	resp, err := session.Preflight(req, image, progress.ShowProgress)
	if err != nil {
		return false, err
	}
	progress.Pause()
	if len(resp.Blockers) > 0 {
		return false, cmdutil.RefusedError(fmt.Errorf("%s cannot be taken over; nothing was changed:\n%s",
			resp.Name, strings.Join(resp.Blockers, "\n")))
	}
	printPreflight(c.OutOrStdout(), resp, cmdutil.ImageName(image.Identity.Version, image.Identity.ID))
	if proceed, err := confirm.AskTyped(c, ssh.Target); !proceed {
		return false, err
	}
	waitingFor, err := session.Start(image, resp.Deferred, progress.ShowProgress)
	if err != nil {
		return false, err
	}
	progress.Close()
	msg := ssh.Target + " is booting the installer from memory."
	if resp.Deferred {
		msg = ssh.Target + " is already a node of a site, so it will boot the installer during a coordinated reboot. " +
			"To cancel, run this on the node:\n  systemctl stop muster-takeover; muster node reboot --cancel"
		if waitingFor != "" { // otherwise it rebooted immediately
			msg += "\nStatus: " + waitingFor
		}
	}
	fmt.Fprintln(c.OutOrStdout(), msg)
	if !resp.CanLogIn {
		_, err = fmt.Fprintf(c.OutOrStdout(), "%s installs unattended and shows its progress on its console. You "+
			"connected without an SSH key, so you cannot log in until it has finished; then log in as a user from its "+
			"configuration.\n", ssh.Target)
	}
	return resp.CanLogIn, err
}

func printPreflight(w io.Writer, a takeover.Response, image string) {
	fmt.Fprintf(w, "Image %s will be installed on %s\n", image, a.Name)
	a.Disk.Contents = a.Disk.DataLoss
	printDevice(w, a.Disk.Device)
	for _, what := range a.Preserved {
		fmt.Fprintln(w, "  kept:", what)
	}
}

// followInstaller prints the output of the remote installer.
func followInstaller(c *cobra.Command, ssh takeover.SSH) error {
	out := c.OutOrStdout()
	fmt.Fprintln(out, "Following the installer's log. Ctrl-C does not stop the installation.")
	err := ssh.Follow(c.Context(), out)
	switch {
	case errors.Is(err, takeover.ErrUnreachable):
		return cmdutil.TimeoutError(fmt.Errorf("%s: %w. If the installer never started, nothing was written; "+
			"power-cycle the machine to boot its old system", ssh.Target, err))
	case errors.Is(err, context.Canceled):
		return cmdutil.WrapInterrupted(err, ssh.Target+" continues installing. To follow it, log in as root and "+
			"run `journalctl -fu muster-install`")
	case errors.Is(err, takeover.ErrOldSystem):
		return fmt.Errorf("%s: %w; it rebooted before the installer wrote to its disk. Run this command again", ssh.Target, err)
	case err != nil:
		return err
	}
	_, err = fmt.Fprintf(out, "\n%s is now running Muster. Log in as a user from its configuration, and run "+
		"`muster why` to see what is pending.\n",
		ssh.Target)
	return err
}

// newTakeoverHostCommand returns the hidden command that a takeover runs on the target, using the image's muster
// binary.
func newTakeoverHostCommand() *cobra.Command {
	var home, connection string
	var leave bool
	c := &cobra.Command{
		Use: "takeover-host DIR", Args: cobra.ExactArgs(1),
		Short: "Run the remote side of `muster deploy takeover`",
		RunE: func(c *cobra.Command, args []string) error {
			host := takeover.NewHost(args[0], home, connection, localIdentity())
			ctx := context.WithoutCancel(c.Context()) // the client may disconnect once the installer starts to boot
			if leave {
				return host.Finish(ctx)
			}
			return host.Serve(ctx, c.InOrStdin(), c.OutOrStdout())
		},
	}
	c.Flags().StringVar(&home, "home", "/root", "home directory of the SSH user")
	c.Flags().StringVar(&connection, "connection", "", "value of SSH_CONNECTION")
	c.Flags().BoolVar(&leave, "leave", false, "boot the installer now, as part of a coordinated reboot")
	return c
}

// localIdentity returns this machine's node identity, or nil if it is not a node.
func localIdentity() *takeover.NodeIdentity {
	if !hostos.Local().IsJoined() {
		return nil
	}
	name, _ := os.Hostname() // best effort
	return &takeover.NodeIdentity{
		Name: name, Paths: append(k3s.ClusterData(), node.DefaultStateDir), Exclude: []string{node.K3sDir(node.DefaultStateDir)},
	}
}
