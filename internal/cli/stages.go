//go:build linux

package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/controller/restart"
)

// imageConfigDir holds the stages that an image brings itself. They are the weakest.
const imageConfigDir = "/system/oem"

func newStagesCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "stages",
		Short: "Run and list the stages of the cloud-config",
		Long: `Run and list the stages of the cloud-config, as an image of ours does while it
boots: rootfs and initramfs before the system starts, then fs, boot and network,
and reconcile every hour. The agent itself runs the stages around Kubernetes.`,
	}
	var files []string
	run := &cobra.Command{
		Use: "run NAME", Args: cobra.ExactArgs(1),
		Short: "Run a stage of this machine's cloud-config: NAME.before, NAME, NAME.after",
		Long: `Run a stage of this machine's cloud-config: NAME.before, NAME and NAME.after. A
step that fails does not keep the others from running; the exit code is then 1.
A stage that nobody wrote is done at once. When something else in the machine's
configuration is wrong the stage runs all the same, so that who may log in still
can; the exit code is then 2.

With --config FILE the file's steps run on this machine, with your privileges.
If the file is invalid, none of them runs. To inspect a file without running it,
use "muster stages list --config FILE" or "muster config validate FILE".`,
		RunE: func(c *cobra.Command, args []string) error {
			name := args[0]
			src := stageSources(files)
			if slices.Contains(steps.Offline, name) {
				src.Fetcher = nil // what config_url names is then what was fetched last
			}
			if len(files) > 0 {
				return runStage(c.Context(), name, src, steps.Runner{}, false)
			}
			return onProbation(c, name, src)
		},
	}
	list := &cobra.Command{
		Use: "list", Args: cobra.NoArgs,
		Short: "Name the stages of this machine's cloud-config and their steps",
	}
	asJSON := output(list)
	list.RunE = func(c *cobra.Command, _ []string) error {
		src := stageSources(files)
		src.Fetcher = nil
		cfg, _, err := config.Load(c.Context(), src)
		if err != nil {
			return invalid(err)
		}
		stages, err := cfg.Stages().List()
		if err != nil {
			return err
		}
		if *asJSON {
			return api.WriteJSON(c.OutOrStdout(), stages)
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
		c.Flags().StringArrayVar(&files, "config", nil, "read this file in place of the machine's own; may be repeated")
	}
	parent.AddCommand(run, list, newDatasourceCommand())
	return parent
}

// runStage runs a stage. On a machine that is done also when the rest of the configuration is wrong: a mistake must not
// take from it what its image needs to start, nor the people who can mend it.
func runStage(ctx context.Context, name string, src config.Sources, runner steps.Runner, machine bool) error {
	// The agent says the warnings; here they would come with every stage.
	cfg, _, err := config.Load(ctx, src)
	if err == nil {
		if machine {
			err = catchUp(ctx, name, src, cfg)
		}
		return errors.Join(err, runner.RunStage(ctx, name, cfg.Stages()))
	}
	err = invalid(err)
	if !machine {
		return err
	}
	stages, failed := config.LoadStages(src)
	if failed == nil {
		failed = runner.RunStage(ctx, name, *stages)
	}
	return errors.Join(err, failed)
}

// otherBoots are there while a machine has not started for its work: nothing that it does then is for the configuration.
var otherBoots = []string{
	"/run/cos/recovery_mode", "/run/cos/autoreset_mode", "/run/cos/live_mode", node.DefaultRunDir + "/no-persistent",
}

// onProbation runs a stage of this machine. While a configuration is on trial, a step that is new in it and fails takes it
// back, and so does one that never ends: what comes after it would never start.
func onProbation(c *cobra.Command, name string, src config.Sources) error {
	ctx := c.Context()
	plainly := func() error { return runStage(ctx, name, src, steps.Runner{}, true) }
	if slices.ContainsFunc(otherBoots, func(file string) bool { _, err := os.Stat(file); return err == nil }) {
		return plainly()
	}
	keeper := configurationKeeper(c)
	var begun error
	switch name {
	case steps.Offline[0]:
		begun = keeper.Start(trial.Stages)
	case steps.Offline[1]:
		begun = keeper.Restore()
	}
	state, err := keeper.Read()
	begun = errors.Join(begun, err)
	if kind, _ := steps.KindOf(name); state.Trial == nil || !keeper.Started() || !kind.Boot && name != "reconcile" {
		return errors.Join(begun, plainly())
	}
	t, former := state.Trial, src
	former.Fetcher, former.Instead = nil, map[string][]byte{state.File: t.Before}
	before, err := config.LoadStages(former)
	now, err2 := config.LoadStages(src)
	if err = errors.Join(begun, err, err2); err != nil || now.Same(*before, name) {
		return errors.Join(err, plainly())
	}
	inInitramfs, limit := slices.Contains(steps.Offline[:2], name), t.Deadline/2
	if inInitramfs {
		limit = min(limit, initramfsLimit)
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var blamed []error
	runner := steps.Runner{Former: before, Blamed: func(err error) { blamed = append(blamed, err) }}
	err = runStage(limited, name, src, runner, true)
	if errors.Is(limited.Err(), context.DeadlineExceeded) {
		blamed = append(blamed, fmt.Errorf("stage %s does not end: it ran for %s", name, limit))
	}
	if len(blamed) == 0 || ctx.Err() != nil {
		return err
	}
	from, failed := keeper.Back(sanitize.Line(blamed[len(blamed)-1].Error()))
	if err = errors.Join(err, failed); failed != nil || from == nil {
		return err
	}
	switch {
	case !from.RunsStages():
		return errors.Join(err, restart.RestartAgent(ctx))
	case inInitramfs: // there is no systemd yet
		unix.Sync()
		return errors.Join(err, restart.ForceRestart())
	}
	return errors.Join(err, restart.Restart(ctx))
}

// initramfsLimit is less than muster-init gives a stage.
const initramfsLimit = 45 * time.Second

// configurationKeeper keeps the configuration of this machine.
func configurationKeeper(c *cobra.Command) *trial.Keeper {
	dir := trial.Dir
	if hostos.This().Joined() { // it has no /oem, and all that is ours goes with the package
		dir = filepath.Join(node.DefaultStateDir, "configuration")
	}
	return trial.New(dir, runDir(c), host.Uptime)
}

// lacking is there once stage boot has run without what config_url names, which had never been fetched.
const lacking = node.DefaultRunDir + "/boot-without-config-url"

// catchUp runs, once there is a network, the steps that the stages of this boot lacked, for they came without what
// config_url names: its people would be missing until the next start.
func catchUp(ctx context.Context, name string, src config.Sources, cfg *config.Config) error {
	if name == "boot" && cfg.Incomplete() {
		return errors.Join(os.MkdirAll(node.DefaultRunDir, 0o755), os.WriteFile(lacking, nil, 0o600))
	}
	if _, err := os.Stat(lacking); err != nil || cfg.Incomplete() || name != "network" && name != "reconcile" {
		return nil
	}
	src.Fetcher, src.Memory = nil, nil
	before, err := config.LoadStages(src)
	err = errors.Join(err, os.Remove(lacking))
	missed := []string{"initramfs", "fs", "boot"}
	if name == "reconcile" {
		missed = append(missed, "network")
	}
	for _, stage := range missed {
		err = errors.Join(err, steps.Runner{Done: before}.RunStage(ctx, stage, cfg.Stages()))
	}
	return err
}

// stageSources are the machine's, and those of its image.
func stageSources(files []string) config.Sources {
	s := sources(files)
	if len(files) > 0 {
		return s
	}
	s.Dirs = append([]string{imageConfigDir}, s.Dirs...)
	s.Trust = config.TrustHere
	if _, err := os.Stat(s.Cmdline); err != nil {
		s.Cmdline = "" // a chroot may have no /proc
	}
	return s
}
