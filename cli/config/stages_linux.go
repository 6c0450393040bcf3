package config

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/bootstage"
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/controller/restart"
)

// LinuxCommands returns the subcommands that need Linux.
func LinuxCommands() []*cobra.Command {
	return []*cobra.Command{newStagesCommand()}
}

func newStagesCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "stages",
		Short: "Run and list cloud-config stages",
		Long: `Run and list cloud-config stages. A Muster OS image runs rootfs and initramfs before
systemd starts, then fs, boot and network, and reconcile every hour. The agent runs the
Kubernetes-related stages.`,
	}
	var files []string
	run := &cobra.Command{
		Use: "run NAME", Args: cobra.ExactArgs(1),
		Short: "Run a cloud-config stage",
		Long: `Run the stages NAME.before, NAME and NAME.after. If a step fails, the others still run
and the exit code is 1. If another part of the machine's configuration is invalid, the
stage still runs, so that users can log in, and the exit code is 2.

With --config, the file's steps run on this machine with your privileges, unless the
file is invalid. To inspect a file without running it, use ` + "`muster config stages list`" + ` or
` + "`muster config validate`" + `.`,
		Example: "  muster config stages run boot",
		RunE: func(c *cobra.Command, args []string) error {
			name := args[0]
			src := machine.StageSources(files)
			if slices.Contains(stagespec.PreNetworkStages, name) {
				src.Fetcher = nil // use the cached copy of config_url
			}
			if len(files) == 0 {
				m := bootstage.Machine{Sources: src, Store: machine.NewConfigStore(c), RunDir: node.DefaultRunDir}
				var restoreErr error
				if slices.Contains(stagespec.PreNetworkStages, name) { // they set up the network that a repair would need
					restoreErr = machine.NewConfigGuard(m.Store, node.DefaultStateDir, nil).Restore(c.Context())
				}
				return errors.Join(restoreErr, runStage(c.Context(), m, name))
			}
			cfg, _, err := config.Load(c.Context(), src)
			if err != nil {
				return cmdutil.WrapInvalid(err)
			}
			return steps.Runner{}.RunStage(c.Context(), name, cfg.Stages())
		},
	}
	list := &cobra.Command{
		Use: "list", Args: cobra.NoArgs,
		Short: "List cloud-config stages and their steps",
	}
	output := cmdutil.AddOutputFlag(list)
	list.RunE = func(c *cobra.Command, _ []string) error {
		src := machine.StageSources(files)
		src.Fetcher = nil
		cfg, _, err := config.Load(c.Context(), src)
		if err != nil {
			return cmdutil.WrapInvalid(err)
		}
		stages, err := cfg.Stages().List()
		if err != nil {
			return err
		}
		if output.IsStructured() {
			return output.Encode(c.OutOrStdout(), stages)
		}
		for _, s := range stages {
			line := sanitize.Line(s.Stage + ": " + strings.Join(s.Steps, ", "))
			if _, err := fmt.Fprintln(c.OutOrStdout(), line); err != nil {
				return err
			}
		}
		return nil
	}
	for _, c := range []*cobra.Command{run, list} {
		c.Flags().StringArrayVar(&files, "config", nil,
			"read this cloud-config instead of the machine's own (repeatable)")
	}
	parent.AddCommand(cmdutil.AllowRunDir(run), list)
	return parent
}

// runStage runs a cloud-config stage on this machine. If that rolls back the configuration, it performs the restart
// that the rollback requires.
func runStage(ctx context.Context, m bootstage.Machine, name string) error {
	needed, err := m.Run(ctx, name)
	if load, ok := errors.AsType[*bootstage.LoadError](err); ok && cmdutil.IsInvalid(load) {
		err = cmdutil.UsageError(err)
	}
	switch needed {
	case bootstage.RestartAgent:
		return errors.Join(err, restart.RestartAgent(ctx))
	case bootstage.ForceReboot:
		unix.Sync()
		return errors.Join(err, restart.ForceReboot())
	case bootstage.Reboot:
		return errors.Join(err, restart.RebootMachine(ctx))
	}
	return err
}
