// Package ssh implements `muster ssh`, which logs in to a node, and runs the repair commands on a remote one.
package ssh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/sanitize"
)

// sshStopTimeout is how long ssh may take to restore the terminal after an interruption.
const sshStopTimeout = 5 * time.Second

// shellSafeName matches the node names that can be a part of ssh's ProxyCommand.
var shellSafeName = regexp.MustCompile(`^\w[\w.-]*$`)

// sshSession holds the target and the flags of `muster ssh`.
type sshSession struct {
	site, node         string
	login, identity    string
	options            []string
	tty, rescue, stdio bool
	// isSanitized removes control characters from the output. A shell or an editor would need them.
	isSanitized bool
}

// NewCommand returns `muster ssh`.
func NewCommand() *cobra.Command {
	var flags sshSession
	c := cmdutil.AllowFlags(&cobra.Command{
		Use: "ssh [COMMAND...]", Args: cobra.ArbitraryArgs,
		Short: "Log in to a node, or run a command there, without an open port",
		Long: `Run this machine's ssh through the site's tunnel. It requires the role admin. On Muster's
OS, that is enough, and the session is root's. A node on another Linux also asks for one
of its own logins. The node records the session in its audit log, and supplies its host
key through the tunnel. The exit code is that of ssh. A site of one node needs no --node.

With --rescue, connect to a machine that runs no agent: it is in the recovery system, its
disk is locked, or its agent keeps failing. ` + "`muster fleet`" + ` lists such machines.

For ssh's configuration, the host is named NODE.SITE. Agent and X11 forwarding are off.
Ports are forwarded only with --ssh-option ClearAllForwardings=no.`,
		Example: `  muster --site berlin --node kiosk-7 ssh
  muster --site berlin --node kiosk-7 ssh --rescue journalctl -u muster
  scp -o ProxyCommand='muster --site berlin --node %h ssh --stdio' os.tar kiosk-7:/usr/local`,
		RunE: func(c *cobra.Command, args []string) error {
			flags.site, flags.node = cmdutil.Target(c)
			if flags.site != "" && flags.node == "" && !flags.rescue {
				flags.node = onlyNode(c.Context(), cmdutil.Client(c))
			}
			return flags.run(c, args)
		},
	}, cmdutil.SiteFlag, cmdutil.NodeFlag)
	f := c.Flags()
	f.SetInterspersed(false) // later flags belong to COMMAND
	f.StringVarP(&flags.login, "login", "l", "", "on another Linux, log in as `USER` (default: as configured for ssh)")
	f.StringVarP(&flags.identity, "identity", "i", "", "on another Linux, use the private SSH key in `FILE`")
	f.StringArrayVar(&flags.options, "ssh-option", nil, "pass `KEY=VALUE` to ssh -o (repeatable)")
	f.BoolVarP(&flags.tty, "tty", "t", false, "allocate a terminal for COMMAND")
	f.BoolVar(&flags.rescue, "rescue", false, "connect to the rescue service instead of the agent")
	f.BoolVar(&flags.stdio, "stdio", false, "connect standard input and output to the SSH server, as a ProxyCommand")
	return c
}

// onlyNode returns the name of the site's node, or "" unless the site says that it has exactly one.
func onlyNode(ctx context.Context, site *api.Client) string {
	nodes, err := api.Call(ctx, site, api.GetNodes, nil)
	if members, _ := api.SplitPending(nodes); err == nil && len(members) == 1 {
		return members[0].Hostname
	}
	return ""
}

func (f sshSession) run(c *cobra.Command, command []string) error {
	switch {
	case f.site == "" || !shellSafeName.MatchString(f.node):
		return cmdutil.UsageError(fmt.Errorf("select a node with --site and --node; see `%s --help`", c.CommandPath()))
	case f.stdio && len(command) > 0:
		return cmdutil.UsageError(errors.New("--stdio takes no command"))
	}
	cfg, err := client.DefaultConfig()
	if err != nil {
		return err
	}
	connection, err := f.connect(c, cfg)
	if err != nil {
		return err
	}
	defer connection.Close()
	client := connection.Client()
	hostKeys, err := api.Call(c.Context(), client, api.GetSSHHostKeys, nil) // also explains a refusal
	client.Close()
	switch {
	case errors.Is(err, api.ErrNoAgent) && !f.rescue:
		return fmt.Errorf("%w. If the machine is in rescue mode, add --rescue", err)
	case err != nil:
		return err
	case f.stdio:
		return pipeSSH(c, connection)
	}
	_ = connection.Close() // ssh's ProxyCommand makes its own
	return f.runSSH(c, cfg, hostKeys, command)
}

func (f sshSession) connect(c *cobra.Command, cfg client.Config) (*client.Connection, error) {
	if !f.rescue {
		return cfg.Connection(f.site, f.node), nil
	}
	site, err := cfg.PinnedSite(f.site)
	if err != nil {
		return nil, err
	}
	presence, err := cfg.Presence(c.Context(), site)
	if err != nil {
		return nil, err
	}
	rescue, err := presence.FindRescue(site, f.node)
	if err != nil {
		return nil, err
	}
	if !f.stdio {
		others := "no other node of the site is connected"
		if sources := presence.Sources(site); len(sources) > 0 {
			others = "the site connects from " + strings.Trim(fmt.Sprint(sources), "[]")
		}
		fmt.Fprintf(c.ErrOrStderr(), "%s is in rescue mode. It connects from %s, and %s. Enter no secret if the "+
			"machine or its disk may have been stolen.\n", f.node, rescue.Source, others)
	}
	return cfg.RescueConnection(site, rescue), nil
}

// pipeSSH connects standard input and output to the node's SSH server, until the server closes the connection.
func pipeSSH(c *cobra.Command, connection *client.Connection) error {
	conn, err := connection.OpenSSH(c.Context())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(c.Context())
	var sender sync.WaitGroup
	defer sender.Wait()
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	sender.Go(func() {
		_, _ = io.Copy(conn, cmdutil.Interruptible(ctx, c.InOrStdin())) // the other direction reports a failure
		_ = conn.CloseWrite()
	})
	received, err := io.Copy(c.OutOrStdout(), conn)
	switch {
	case err == nil || ctx.Err() != nil: // ssh ends its ProxyCommand with SIGHUP
		return nil
	case received == 0:
		return errors.New("the node closed the tunnel. Either no SSH server listens on its 127.0.0.1:22, or its " +
			"audit log is full for today")
	}
	return fmt.Errorf("the tunnel was interrupted: %w", err)
}

// runSSH runs ssh, which accepts only hostKeys.
func (f sshSession) runSSH(c *cobra.Command, cfg client.Config, hostKeys, command []string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	knownHosts, err := os.CreateTemp("", "muster-known-hosts-")
	if err != nil {
		return err
	}
	defer os.Remove(knownHosts.Name())
	for _, key := range hostKeys {
		_, writeErr := fmt.Fprintln(knownHosts, "*", key)
		err = errors.Join(err, writeErr)
	}
	if err := errors.Join(err, knownHosts.Close()); err != nil {
		return err
	}
	ssh := exec.CommandContext(c.Context(), "ssh", slices.Concat(f.sshArgs(self, knownHosts.Name(), f.site, f.node), command)...)
	ssh.Stdin, ssh.Stdout, ssh.Stderr = c.InOrStdin(), f.output(c.OutOrStdout()), f.output(c.ErrOrStderr())
	ssh.Cancel, ssh.WaitDelay = func() error { return ssh.Process.Signal(os.Interrupt) }, sshStopTimeout
	if ssh.Env, err = cfg.UnlockedEnv(); err != nil {
		return err
	}
	if err := checkSendEnv(c.Context(), ssh); err != nil {
		return err
	}
	err = ssh.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		return &api.ExitError{Code: exit.ExitCode(), Err: errors.New("")} // ssh has printed the reason
	}
	return err
}

// checkSendEnv fails if ssh would send the passphrase, which its ProxyCommand needs, to the node. Unlike other options,
// SendEnv accumulates, so no argument can override the user's configuration.
func checkSendEnv(ctx context.Context, ssh *exec.Cmd) error {
	if hasNoPassphrase := slices.Contains(ssh.Environ(), client.PassphraseEnv+"="); hasNoPassphrase {
		return nil
	}
	options, err := exec.CommandContext(ctx, "ssh", slices.Concat([]string{"-G"}, ssh.Args[1:])...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("read your SSH configuration: %w: %s", err, strings.TrimSpace(string(options)))
	}
	for line := range strings.Lines(string(options)) {
		option, pattern, _ := strings.Cut(strings.TrimSpace(line), " ")
		if matches, _ := filepath.Match(pattern, client.PassphraseEnv); matches && option == "sendenv" {
			return fmt.Errorf("`SendEnv %s` in your SSH configuration would send your key's passphrase to the node. "+
				"Change it so that it does not match %s", pattern, client.PassphraseEnv)
		}
	}
	return nil
}

// output returns the writer through which the node's output reaches w.
func (f sshSession) output(w io.Writer) io.Writer {
	if !f.isSanitized {
		return w
	}
	if f.tty {
		w = rawTerminal{w}
	}
	return sanitize.Writer(w)
}

// rawTerminal writes lines to a terminal that ssh has put in raw mode, where each needs a carriage return.
type rawTerminal struct{ io.Writer }

func (t rawTerminal) Write(p []byte) (int, error) {
	_, err := io.WriteString(t.Writer, strings.ReplaceAll(string(p), "\n", "\r\n"))
	return len(p), err
}

// sshArgs returns ssh's arguments, up to the destination.
func (f sshSession) sshArgs(self, knownHosts, site, node string) (args []string) {
	quote := func(path string) string { return `"` + strings.ReplaceAll(path, "%", "%%") + `"` }
	// ssh uses the first value of each option, so the user's configuration cannot override these.
	for _, option := range slices.Concat([]string{
		fmt.Sprintf("ProxyCommand=%s ssh --site=%s --node=%s --rescue=%t --stdio", quote(self), site, node, f.rescue),
		"UserKnownHostsFile=" + quote(knownHosts), "StrictHostKeyChecking=yes", "UpdateHostKeys=no",
		"ControlPath=none", // a shared connection may lead to the machine's previous boot
		"ForwardAgent=no", "ForwardX11=no",
	}, f.options) {
		args = append(args, "-o", option)
	}
	// A compromised node must not reach what ssh_config forwards to every host, such as gpg-agent. This follows
	// f.options, so that the user can turn it off.
	args = append(args, "-o", "ClearAllForwardings=yes")
	if f.login != "" {
		args = append(args, "-l", f.login)
	}
	if f.identity != "" {
		args = append(args, "-i", f.identity)
	}
	if f.tty {
		args = append(args, "-t")
	}
	return append(args, "--", node+"."+site)
}
