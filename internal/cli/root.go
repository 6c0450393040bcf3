// Package cli is the muster command line: the root command, and the commands that run on every operating system.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Main runs the command that args name and returns its exit code. SIGINT, SIGTERM and SIGHUP cancel the command.
func Main(args []string) int {
	ends := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // as nohup does
		ends = append(ends, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), ends...)
	context.AfterFunc(ctx, func() {
		// The second one ends what does not listen. A terminal that goes away hangs up twice.
		if hangups := ends[2:]; len(hangups) > 0 { // none would be all signals
			signal.Notify(make(chan os.Signal, 1), hangups...)
		}
		stop()
	})
	return run(ctx, args)
}

func run(ctx context.Context, args []string) int {
	root := newRootCommand()
	root.SetArgs(args)
	return finish(execute(ctx, root), os.Stderr)
}

// finish says what went wrong and returns the exit code for it.
func finish(err error, w io.Writer) int {
	if err == nil {
		return api.ExitDone
	}
	code := api.ExitFailed
	var exit *api.ExitError
	if errors.As(err, &exit) {
		code = exit.Code
	}
	// It may quote the name of a file in an image, or what a disk says of itself.
	if text := sanitize.Text(err.Error()); text != "" {
		fmt.Fprintln(w, "muster:", text)
	}
	return code
}

// onThisMachine are the commands that work on the machine itself, by the command that they belong to. They need Linux,
// as machines do; the others ask, from any operating system.
var onThisMachine map[string][]func() *cobra.Command

func newRootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "muster",
		Short: "Turn identical machines into a Kubernetes site",
		Long: `Muster turns identical machines into a Kubernetes site by themselves. Give every
machine the same cloud-config with the same network token and switch them on:
they find each other, agree who is master and who is worker and which addresses
they have, bring up an encrypted mesh and install K3s.

Start with:
  muster token generate            make the one secret that the machines share
  muster config validate FILE      check a cloud-config before it is flashed
  muster lab up --nodes 3 --config FILE   try it on this machine
  muster deploy disk --image REF --config FILE --out disk.raw   a disk that boots into a node
  muster join TOKEN                make this machine a node; it keeps its operating system
  muster pair SIX WORDS            let in the machine that shows these words
On a node:
  muster why                       what this node waits for, in sentences
  muster nodes                     who is here, in which role, under which address
  muster rollout start REF         bring the whole site to another image
  muster config apply FILE         give the whole site another configuration
  muster upgrade --source REF      write another image beside the one that runs
  muster state                     what is in the slots, what is good, what happened last
From a laptop:
  muster login                     what lets it ask a site; then the same commands take --site
  muster --site NAME ui            the site in the browser

Exit codes: 0 done, 1 failed, 2 wrong usage or configuration, 3 waiting timed
out, 4 refused by policy.`,
		Version:       api.Version,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.PersistentFlags().String("run-dir", api.DefaultRunDir, "where the agent's socket is")
	siteFlags(root)
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		return usage(fmt.Errorf("%w; see `%s --help`", err, c.CommandPath()))
	})
	root.AddCommand(
		newTokenCommand(), newLoginCommand(), newOperatorCommand(), newUICommand(), newKubeconfigCommand(),
		newCredentialCommand(), newForwardCommand(), newPolicyCommand(), newDNSCommand(), newLedgerCommand(),
		newNodeCommand(), newConfigCommand(), newRebootCommand(), newSiteCommand(), newClusterCommand(), newRolloutCommand(),
		newSupportCommand(), newWitnessCommand(), newVersionCommand(),
	)
	root.AddCommand(newShowCommands()...)
	for _, parent := range append(root.Commands(), root) {
		for _, made := range onThisMachine[parent.Name()] {
			parent.AddCommand(made())
		}
	}
	root.InitDefaultHelpCmd() // cobra does so by itself, too late to be wrapped
	wrapArguments(root)
	return root
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "version", Args: cobra.NoArgs, Short: "Print the version of this program",
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := fmt.Fprintf(c.OutOrStdout(), "muster version %s\n", api.Version)
			return err
		},
	}
}

// usage makes err end with the exit code for wrong usage.
func usage(err error) error { return &api.ExitError{Code: api.ExitUsage, Err: err} }

// wrapArguments gives complaints about arguments the exit code for wrong usage, on
// every command, and says in place of cobra's how the command is called. What was
// typed is not repeated: it may be a token. A shell offers files only where a command says so.
func wrapArguments(c *cobra.Command) {
	if c.ValidArgsFunction == nil && len(c.ValidArgs) == 0 {
		c.ValidArgsFunction = cobra.NoFileCompletions
	}
	if check := c.Args; check != nil {
		c.Args = func(c *cobra.Command, args []string) error {
			err := check(c, args)
			if err == nil {
				if err = c.ValidateFlagGroups(); err != nil { // cobra does it later, with another exit code
					return usage(err)
				}
				return nil
			}
			for _, theirs := range []string{"unknown command", "accepts ", "requires "} {
				if strings.HasPrefix(err.Error(), theirs) {
					err = fmt.Errorf("wrong arguments: it is `%s`", c.UseLine())
				}
			}
			return usage(fmt.Errorf("%w; see `%s --help`", err, c.CommandPath()))
		}
	}
	if c.Name() == "help" {
		c.Args = func(c *cobra.Command, args []string) error {
			if found, rest, err := c.Root().Find(args); err != nil || len(rest) > 0 {
				return usage(unknownCommand(found, rest[0]))
			}
			return nil
		}
	}
	if c.HasSubCommands() && c.Run == nil && c.RunE == nil {
		elsewhere(c) // it complains about what was typed, and asks nobody
		c.Args = cobra.ArbitraryArgs
		c.RunE = func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usage(unknownCommand(c, args[0]))
			}
			return c.Help()
		}
	}
	for _, sub := range c.Commands() {
		wrapArguments(sub)
	}
}

func unknownCommand(c *cobra.Command, name string) error {
	if name == "" || len(name) > 32 { // a token that was put in the wrong place
		return fmt.Errorf("that is no command; see `%s --help`", c.CommandPath())
	}
	// Letters that may be wrong: among short words everything is alike.
	c.SuggestionsMinimumDistance = min(2, len(name)/3)
	if near := c.SuggestionsFor(name); len(near) > 0 {
		return fmt.Errorf("unknown command %q; did you mean `%s %s`?",
			name, c.CommandPath(), strings.Join(near, "`, `"+c.CommandPath()+" "))
	}
	return fmt.Errorf("unknown command %q; see `%s --help`", name, c.CommandPath())
}

// complete says how a flag is completed.
func complete(c *cobra.Command, flag string, how cobra.CompletionFunc) {
	if err := c.RegisterFlagCompletionFunc(flag, how); err != nil {
		panic(err) // there is no such flag
	}
}

// choices says which words a flag takes.
func choices(c *cobra.Command, flag string, words ...string) {
	complete(c, flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
}

// output adds -o, and returns whether JSON is asked for.
func output(c *cobra.Command) *bool {
	var asJSON jsonOutput
	c.Flags().VarP(&asJSON, "output", "o", "text or json")
	choices(c, "output", "text", "json")
	return (*bool)(&asJSON)
}

// jsonOutput is the flag -o.
type jsonOutput bool

func (j *jsonOutput) Set(format string) error {
	if format != "text" && format != "json" {
		return errors.New("use text or json")
	}
	*j = format == "json"
	return nil
}

func (j *jsonOutput) String() string {
	if *j {
		return "json"
	}
	return "text"
}

func (*jsonOutput) Type() string { return "format" }

func runDir(c *cobra.Command) string {
	dir, err := c.Flags().GetString("run-dir")
	if err != nil {
		panic(err) // a flag of the root command
	}
	return dir
}
