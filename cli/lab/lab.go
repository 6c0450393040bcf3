// Package lab implements `muster lab`, which runs a site on one Linux machine.
package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/webui"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/node"
)

// NewCommand returns `muster lab`, which runs a whole site in local namespaces.
func NewCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "lab",
		Short: "Run a multi-node test site on this machine",
		Long: `Run a multi-node test site on this machine. Each node (n1 to nN) runs in its own
network, mount, PID and UTS namespaces, connected by a bridge. Requires root, and writes
files only to the lab directory.`,
		Example: `  muster lab up --nodes 3 --config site.yaml --until ready
  muster lab kill n1
  muster lab status
  muster lab down`,
	}
	dir := root.PersistentFlags().String("dir", "", "lab directory (default: $MUSTER_LAB_DIR, or .cache/lab)")
	open := func() (*lab.Lab, error) { return lab.Open(*dir) }
	root.AddCommand(
		newUpCommand(dir), newStatusCommand(open), newExecCommand(open), newKubectlCommand(dir), newKillCommand(open),
		newRestartCommand(open), newAddCommand(open), newK3sCommand(open), newDownloadK3sCommand(),
		newPartitionCommand(open), newNetCommand(open), newLogsCommand(open), newUICommand(open), newImageCommand(),
		newWaitCommand(open),
		&cobra.Command{
			Use:   "start NODE...",
			Short: "Power on nodes, and start stopped agents",
			Args:  cobra.MinimumNArgs(1),
			RunE:  withNodes(open, (*lab.Lab).Start),
		},
		&cobra.Command{
			Use:   "wipe NODE...",
			Short: "Power off nodes and erase their disks, except /oem",
			Args:  cobra.MinimumNArgs(1),
			RunE:  withNodes(open, (*lab.Lab).Wipe),
		},
		&cobra.Command{
			Use:   "heal",
			Short: "Remove all network faults",
			Args:  cobra.NoArgs,
			RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, _ []string) error {
				return l.Heal(cmd.Context())
			}),
		},
		&cobra.Command{
			Use:   "down",
			Short: "Stop the lab and delete its files",
			Args:  cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error {
				l, err := lab.At(*dir)
				if err != nil {
					return err
				}
				return l.Down(cmd.Context())
			},
		},
	)
	for _, c := range root.Commands() {
		if strings.Contains(c.Use, "NODE") {
			c.ValidArgsFunction = completeLabNodes(open)
		}
		run := c.RunE
		c.RunE = func(c *cobra.Command, args []string) error { return labError(run(c, args)) }
	}
	return root
}

// NewInitCommand returns the hidden command that runs as a node's PID 1.
func NewInitCommand() *cobra.Command {
	return &cobra.Command{
		Use: lab.InitCommand, DisableFlagParsing: true,
		Short: "Run as a lab node's PID 1",
		RunE:  func(_ *cobra.Command, args []string) error { return labError(lab.Init(args)) },
	}
}

type labOpener func() (*lab.Lab, error)

// withLab returns a RunE function that passes the running lab to do.
func withLab(
	open labOpener, do func(*cobra.Command, *lab.Lab, []string) error,
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		l, err := open()
		if err != nil {
			return err
		}
		return do(cmd, l, args)
	}
}

// withNodes is withLab for a command whose arguments are nodes.
func withNodes(open labOpener, do func(*lab.Lab, context.Context, ...string) error) func(*cobra.Command, []string) error {
	return withLab(open, func(cmd *cobra.Command, l *lab.Lab, args []string) error { return do(l, cmd.Context(), args...) })
}

func completeLabNodes(open labOpener) cobra.CompletionFunc {
	return func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		l, err := open()
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp // no lab is running
		}
		names, _ := l.Nodes()
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

func newUpCommand(dir *string) *cobra.Command {
	opts := lab.Options{}
	var configs, nat []string
	var until string
	cmd := &cobra.Command{
		Use:   "up --nodes N --config FILE",
		Short: "Start a lab, replacing any lab in the same directory",
		Long: `Start a lab, replacing any lab in the same directory. If necessary, this loads the
kernel modules br_netfilter and overlay, and raises the inotify limits, until this
machine reboots.`,
		Example: `  muster lab up --nodes 3 --config site.yaml --until ready
  muster lab up --nodes 3 --config site.yaml --nat 2,3:symmetric`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			if opts.NAT, err = lab.ParseNAT(nat); err != nil {
				return err
			}
			opts.Dir, opts.Until, opts.Progress = *dir, lab.Milestone(until), cmd.ErrOrStderr()
			opts.K3s = cmp.Or(opts.K3s, os.Getenv("K3S_BIN"))
			opts.Helm = cmp.Or(opts.Helm, os.Getenv("HELM_BIN"))
			if addons := os.Getenv("K3SLAB_ADDONS"); addons != "" { // see e2e/k3slab/README.md
				opts.Env, opts.Binds = []string{"K3SLAB_ADDONS=" + addons}, map[string]string{addons: addons}
			}
			if err := readLabConfigs(configs, &opts); err != nil {
				return err
			}
			l, err := lab.New(opts)
			if err != nil {
				return err
			}
			return l.Up(cmd.Context())
		},
	}
	flags := cmd.Flags()
	flags.IntVar(&opts.Nodes, "nodes", 1, "number of nodes; muster lab add starts more")
	flags.StringArrayVar(&configs, "config", nil, "cloud-config for all nodes, or NODE=FILE for one node (repeatable)")
	flags.StringVar(&opts.Bridge, "bridge", "", "name of a bridge to share with other labs")
	addWaitFlags(cmd, &until, &opts.Timeout)
	flags.StringVar(&opts.K3s, "k3s", "", "K3s binary for the nodes (default: $K3S_BIN, or none)")
	flags.StringVar(&opts.Helm, "helm", "", "Helm binary for the nodes (default: $HELM_BIN, or none)")
	flags.StringVar(&opts.Image, "image", "", "OS image to put in the nodes' A/B slots; see muster lab image")
	flags.BoolVar(&opts.Sequential, "one-by-one", false,
		"start the nodes one at a time, waiting for each agent to respond")
	flags.StringSliceVar(&nat, "nat", nil,
		"put nodes behind NAT, as NUMBER[:TYPE]; TYPE is full, restricted (default) or symmetric")
	return cmd
}

func newWaitCommand(open labOpener) *cobra.Command {
	until := string(lab.MilestoneReady)
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "wait",
		Short: "Wait until all powered-on nodes are ready",
		Example: `  muster lab add 1
  muster lab wait`,
		Args: cobra.NoArgs,
		RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, _ []string) error {
			return l.WaitUntil(cmd.Context(), lab.Milestone(until), timeout, cmd.ErrOrStderr())
		}),
	}
	addWaitFlags(cmd, &until, &timeout)
	return cmd
}

// addWaitFlags adds --until, which defaults to *until, and --timeout.
func addWaitFlags(cmd *cobra.Command, until *string, timeout *time.Duration) {
	cmd.Flags().StringVar(until, "until", *until, "wait until all nodes reach this state: seen, roles or ready")
	cmdutil.CompleteChoices(cmd, "until", "seen", "roles", "ready")
	cmd.Flags().DurationVar(timeout, "timeout", 5*time.Minute,
		"time to wait; on timeout the lab keeps running and the exit code is 3")
}

// readLabConfigs reads the files named by --config: one for all nodes, any number of nI=FILE.
func readLabConfigs(values []string, opts *lab.Options) error {
	opts.NodeConfig = map[string][]byte{}
	for _, value := range values {
		name, file, perNode := strings.Cut(value, "=")
		if !perNode {
			file = value
		}
		raw, err := os.ReadFile(file)
		if err != nil {
			return fmt.Errorf("%w: --config: %w", lab.ErrUsage, err)
		}
		if perNode {
			opts.NodeConfig[name] = raw
			continue
		}
		if opts.Config != nil {
			return fmt.Errorf("%w: --config: only one file can apply to all nodes; use NODE=FILE for a single "+
				"node", lab.ErrUsage)
		}
		opts.Config = raw
	}
	return nil
}

func newStatusCommand(open labOpener) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the status of all lab nodes",
		Args:  cobra.NoArgs,
	}
	output := cmdutil.AddOutputFlag(cmd)
	cmd.RunE = withLab(open, func(cmd *cobra.Command, l *lab.Lab, _ []string) error {
		rows, err := l.Status(cmd.Context())
		if err != nil {
			return err
		}
		return cmdutil.Print(cmd, *output, rows, printLabTable)
	})
	return cmd
}

func printLabTable(w io.Writer, rows []lab.NodeStatus) error {
	header := []string{"NODE", "HOSTNAME", "ROLE", "ADDRESS", "PATH", "PHASE", "READY", "K3S", "PID", "REASON"}
	return api.WriteTable(w, header, rows, func(r lab.NodeStatus) []string {
		pid := ""
		if r.PID != 0 {
			pid = fmt.Sprint(r.PID)
		}
		return []string{
			r.Name, r.Hostname, r.Role.Label(), r.Address, string(r.Path), string(r.Phase), api.YesNo(r.Ready),
			r.K3sVersion, pid, r.Reason,
		}
	})
}

func newExecCommand(open labOpener) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "exec NODE -- COMMAND [ARG...]",
		Short: "Run a command on a node and return its exit code",
		Long: `Run a command on a node and return its exit code.

If NODE is "switch", the command runs with this machine's files in the network of
the lab's switch. Every node reaches it at $MUSTER_LAB_SWITCH, also from behind
NAT. Use this for a relay, a registry or a laptop.`,
		Example: `  muster lab exec n1 -- muster why
  muster lab exec switch -- bash`,
		Args:                  cobra.MinimumNArgs(2),
		DisableFlagsInUseLine: true,
		RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, args []string) error {
			command := args[1:]
			if command[0] == "--" { // kept, because flag parsing stops at NODE
				command = command[1:]
			}
			return runInLab(cmd, command, func(ctx context.Context, c lab.Command) error {
				return l.Run(ctx, args[0], c)
			})
		}),
	}
	cmd.Flags().SetInterspersed(false)
	return cmd
}

func newKubectlCommand(dir *string) *cobra.Command {
	return &cobra.Command{
		Use:                "kubectl [ARG...]",
		Short:              "Run kubectl as cluster administrator on a ready master",
		Example:            "  muster lab kubectl get nodes",
		DisableFlagParsing: true, // all flags go to kubectl, except a leading --dir
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 && args[0] == "--dir" {
				*dir, args = args[1], args[2:]
			} else if len(args) > 0 && strings.HasPrefix(args[0], "--dir=") {
				*dir, args = strings.TrimPrefix(args[0], "--dir="), args[1:]
			}
			if len(args) == 1 && (args[0] == "--help" || args[0] == "-h") {
				return cmd.Help()
			}
			l, err := lab.Open(*dir)
			if err != nil {
				return err
			}
			return runInLab(cmd, args, l.Kubectl)
		},
	}
}

// runInLab runs a command in a node on this terminal. The terminal delivers Ctrl-C to that command directly, so this
// process ignores it. SIGTERM and SIGHUP kill the command.
func runInLab(cmd *cobra.Command, args []string, run func(context.Context, lab.Command) error) error {
	ctx, stop := signal.NotifyContext(context.WithoutCancel(cmd.Context()), syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, syscall.SIGINT)
	defer signal.Stop(interrupts)
	return run(ctx, lab.Command{Args: args, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr})
}

func newKillCommand(open labOpener) *cobra.Command {
	var agent bool
	var name string
	cmd := &cobra.Command{
		Use:   "kill NODE",
		Short: "Simulate a power failure, or signal a node's processes",
		Long: `Simulate a power failure: kill all processes of a node and drop its unsynced writes.
Any signal other than KILL is sent to all processes and leaves the node powered on.`,
		Args: cobra.ExactArgs(1),
		RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, args []string) error {
			sig := unix.SignalNum("SIG" + strings.TrimPrefix(strings.ToUpper(name), "SIG"))
			if sig == 0 {
				return fmt.Errorf("%w: --signal %q is not a signal", lab.ErrUsage, name)
			}
			if agent {
				return l.KillAgent(cmd.Context(), args[0], sig)
			}
			if err := l.CheckDataDisks(); err != nil && sig == unix.SIGKILL {
				cmd.PrintErrln("warning:", err)
			}
			return l.Signal(cmd.Context(), args[0], sig)
		}),
	}
	cmd.Flags().BoolVar(&agent, "agent", false, "signal only the agent")
	cmd.Flags().StringVar(&name, "signal", "KILL", "signal to send")
	return cmd
}

func newRestartCommand(open labOpener) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "restart (NODE... | --all)",
		Short: "Power-cycle nodes",
		RunE: func(cmd *cobra.Command, args []string) error {
			if all != (len(args) == 0) {
				return fmt.Errorf("%w: specify either nodes or --all", lab.ErrUsage)
			}
			return withNodes(open, (*lab.Lab).Restart)(cmd, args)
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "restart all nodes at once")
	return cmd
}

func newAddCommand(open labOpener) *cobra.Command {
	var machines lab.Machines
	var config string
	cmd := &cobra.Command{
		Use:   "add COUNT",
		Short: "Add nodes",
		Example: `  muster lab add 1
  muster lab add 2 --config berlin.yaml --lan berlin`,
		Args: cobra.ExactArgs(1),
		RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, args []string) error {
			if _, err := fmt.Sscanf(args[0]+"\n", "%d\n", &machines.Count); err != nil {
				return fmt.Errorf("%w: COUNT %q is not a number", lab.ErrUsage, args[0])
			}
			if config != "" {
				var err error
				if _, machines.Config, err = cmdutil.ReadConfig(cmd, config); err != nil {
					return err
				}
			}
			names, err := l.AddMachines(cmd.Context(), machines)
			if err != nil {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), strings.Join(names, " "))
			return nil
		}),
	}
	cmd.Flags().StringVar(&config, "config", "", "cloud-config `FILE` for the new nodes, or - for standard input (default: the lab's)")
	cmd.Flags().StringVar(&machines.LAN, "lan", "",
		"put the nodes behind a NAT router, which all nodes with this `NAME` share")
	return cmd
}

func newPartitionCommand(open labOpener) *cobra.Command {
	var oneWay bool
	cmd := &cobra.Command{
		Use:     "partition GROUPS",
		Short:   "Partition the network into groups of nodes",
		Long:    `Partition the network into groups of nodes. Nodes in no group can reach all others.`,
		Example: "  muster lab partition 'n1,n2|n3'",
		Args:    cobra.ExactArgs(1),
		RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, args []string) error {
			groups, err := lab.ParsePartition(args[0])
			if err != nil {
				return err
			}
			if oneWay {
				return l.PartitionOneWay(cmd.Context(), groups...)
			}
			return l.Partition(cmd.Context(), groups...)
		}),
	}
	cmd.Flags().BoolVar(&oneWay, "one-way", false,
		"drop traffic in one direction only, from each group to the groups listed after it")
	return cmd
}

func newNetCommand(open labOpener) *cobra.Command {
	var down, up bool
	var loss float64
	var delay time.Duration
	var drop string
	cmd := &cobra.Command{
		Use:     "net NODE",
		Short:   "Disconnect a node, or add packet loss or latency",
		Example: "  muster lab net n2 --loss 10 --delay 100ms",
		Args:    cobra.ExactArgs(1),
		RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, args []string) error {
			change := lab.LinkChange{}
			if up || down {
				change.Down = &down
			}
			if cmd.Flags().Changed("loss") {
				change.Loss = &loss
			}
			if cmd.Flags().Changed("delay") {
				change.Delay = &delay
			}
			if cmd.Flags().Changed("drop") {
				direction := lab.Direction(drop)
				if drop == "none" {
					direction = lab.DropNone
				}
				change.Drop = &direction
			}
			if change == (lab.LinkChange{}) {
				return fmt.Errorf("%w: specify --down, --up, --loss, --delay or --drop", lab.ErrUsage)
			}
			return l.Link(cmd.Context(), args[0], change)
		}),
	}
	cmd.Flags().BoolVar(&down, "down", false, "take the link down")
	cmd.Flags().BoolVar(&up, "up", false, "bring the link up")
	cmd.Flags().Float64Var(&loss, "loss", 0, "packet loss in percent, in each direction")
	cmd.Flags().DurationVar(&delay, "delay", 0, "latency to add in each direction")
	cmd.Flags().StringVar(&drop, "drop", "", "drop all traffic in one direction: in, out or none")
	cmdutil.CompleteChoices(cmd, "drop", "in", "out", "none")
	cmd.MarkFlagsMutuallyExclusive("down", "up")
	return cmd
}

func newLogsCommand(open labOpener) *cobra.Command {
	var follow bool
	cmd := &cobra.Command{
		Use:   "logs NODE",
		Short: "Print a node's agent log",
		Args:  cobra.ExactArgs(1),
		RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, args []string) error {
			return l.Logs(cmd.Context(), args[0], cmd.OutOrStdout(), follow)
		}),
	}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "follow the log")
	return cmd
}

func newUICommand(open labOpener) *cobra.Command {
	c := &cobra.Command{
		Use:   "ui",
		Short: "Open the web UI for the lab's site",
		Args:  cobra.NoArgs,
	}
	noBrowser := cmdutil.AddNoBrowserFlag(c)
	c.RunE = withLab(open, func(c *cobra.Command, l *lab.Lab, _ []string) error {
		return webui.Run(c.Context(), l.Client, !*noBrowser, c.OutOrStdout())
	})
	return c
}

func newImageCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "image VERSION DIR",
		Short: "Create a minimal OS image for lab nodes",
		Long: `Write the root file system of a minimal OS image to DIR, for testing upgrades. Nodes
that run it use the lab's muster and K3s binaries, unless you replace DIR/usr/bin/muster
or add DIR/usr/bin/k3s. The agent runs its stages from DIR/system/oem, and gives K3s the
manifests in DIR/var/lib/rancher/k3s/server/manifests.`,
		Example: `  muster lab image v1 /tmp/v1
  muster lab up --nodes 3 --config site.yaml --image dir:/tmp/v1
  muster lab image v2 .cache/lab/nodes/n1/usr-local/v2
  muster lab exec n1 -- muster os upgrade dir:/usr/local/v2 --reboot`,
		Args: cobra.ExactArgs(2),
		RunE: func(_ *cobra.Command, args []string) error {
			return lab.WriteImage(args[1], args[0], map[string]string{
				"usr/lib/muster/features": fmt.Sprintln(node.FeatureLevel),
			})
		},
	}
}

// labError gives err the lab's exit code, or that of the command that ran in a node.
func labError(err error) error {
	if err == nil || errors.As(err, new(*api.ExitError)) {
		return err
	}
	if exit, ok := errors.AsType[*lab.ExitError](err); ok && exit.Code != exitNotFound {
		return &api.ExitError{Code: exit.Code, Err: errors.New("")} // the command has printed its own error
	}
	return &api.ExitError{Code: lab.ExitCode(err), Err: err}
}

// exitNotFound is a shell's exit code for a command that does not exist.
const exitNotFound = 127
