// Package bootstage runs the cloud-config stages of a machine. If the configuration is on trial, the package also
// counts its starts, and rolls it back if one of its new steps fails.
package bootstage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/sanitize"
)

// A Machine runs the stages of its own configuration.
type Machine struct {
	Sources config.Sources
	Store   *trial.Store
	RunDir  string // holds this boot's marker files
	// RecoveryConfig is the file with the users of a recovery system that cannot decrypt the configuration. It exists
	// only on an encrypted machine.
	RecoveryConfig string
	// Runner runs the steps. The zero value acts on this machine.
	Runner steps.Runner
}

// Restart is what has to restart after a configuration was rolled back.
type Restart int

const (
	NoRestart Restart = iota
	RestartAgent
	Reboot
	ForceReboot // from the initramfs, where systemd does not run yet
)

// A LoadError reports that the configuration could not be loaded. The stage has still run, as far as it was readable.
type LoadError struct{ Err error }

func (e *LoadError) Error() string { return e.Err.Error() }

func (e *LoadError) Unwrap() error { return e.Err }

// initramfsTimeout is shorter than the time that muster-init allows for a stage.
const initramfsTimeout = 45 * time.Second

// Run runs the named stage. The first stage of a boot counts as one start of a configuration on trial. If a new step of
// that configuration fails or hangs, Run rolls the configuration back, and the caller must then perform the returned
// restart.
func (m Machine) Run(ctx context.Context, name string) (Restart, error) {
	if m.isMaintenanceBoot() {
		return NoRestart, m.run(ctx, name, m.Runner)
	}
	var startErr error
	if name == stagespec.PreNetworkStages[0] {
		startErr = m.Store.RecordStart(trial.StartedByStages)
	}
	state, err := m.Store.Read()
	startErr = errors.Join(startErr, err)
	kind, _ := stagespec.KindOf(name)
	onTrial := state.Trial != nil && m.Store.Started()
	assessed := kind.AtBoot || name == "reconcile"
	if !onTrial || !assessed {
		return NoRestart, errors.Join(startErr, m.run(ctx, name, m.runner()))
	}
	t, previous := state.Trial, m.Sources
	previous.Fetcher, previous.Overlay = nil, map[string][]byte{state.File: t.Previous}
	before, err := m.loadStages(previous)
	now, err2 := m.loadStages(m.Sources)
	if err = errors.Join(startErr, err, err2); err != nil || now.StageEqual(*before, name) {
		return NoRestart, errors.Join(err, m.run(ctx, name, m.runner()))
	}
	inInitramfs, limit := slices.Contains(stagespec.PreNetworkStages[:2], name), t.Deadline/2
	if inInitramfs {
		limit = min(limit, initramfsTimeout)
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var newStepErrs []error
	runner := m.runner()
	runner.Previous, runner.OnNewStepError = before, func(err error) { newStepErrs = append(newStepErrs, err) }
	err = m.run(limited, name, runner)
	if errors.Is(limited.Err(), context.DeadlineExceeded) {
		newStepErrs = append(newStepErrs, timeoutError(name, limit))
	}
	if len(newStepErrs) == 0 || ctx.Err() != nil {
		return NoRestart, err
	}
	last := sanitize.Line(newStepErrs[len(newStepErrs)-1].Error())
	from, failed := m.Store.Rollback(condition.ConfigStepFailed.New("error", last))
	if err = errors.Join(err, failed); failed != nil || from == nil {
		return NoRestart, err
	}
	switch {
	case !from.RunsStages():
		return RestartAgent, err
	case inInitramfs:
		return ForceReboot, err
	}
	return Reboot, err
}

// isMaintenanceBoot reports whether the machine booted for recovery, reset or installation, or without its data. Such a
// boot does not count towards the trial of a configuration.
func (m Machine) isMaintenanceBoot() bool {
	return slices.ContainsFunc([]string{
		"/run/cos/recovery_mode", "/run/cos/autoreset_mode", "/run/cos/live_mode", filepath.Join(m.RunDir, "no-persistent"),
	}, exists)
}

// run runs a stage even if the rest of the configuration is invalid: a mistake must not keep the image from booting, or
// lock out the users who can correct it.
func (m Machine) run(ctx context.Context, name string, runner steps.Runner) error {
	cfg, _, err := config.Load(ctx, m.Sources) // the agent reports the warnings, once
	if err == nil {
		return errors.Join(m.catchUp(ctx, name, cfg, runner), m.runSteps(ctx, name, runner, runner.WithEarlyKeys(cfg.Stages())))
	}
	stages, failed := m.loadStages(m.Sources)
	if failed == nil {
		failed = m.runSteps(ctx, name, runner, *stages)
	}
	return errors.Join(&LoadError{err}, failed)
}

// runSteps runs a stage's steps. For stage rootfs, it tells muster-init that they have succeeded. The exit code cannot,
// because it also covers errors that need the machine's data for their repair, such as a damaged file in /oem.
func (m Machine) runSteps(ctx context.Context, name string, runner steps.Runner, stages stagespec.Stages) error {
	if err := runner.RunStage(ctx, name, stages); err != nil || name != stagespec.PreNetworkStages[0] {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err // a step whose condition was interrupted has been skipped without an error
	}
	return errors.Join(os.MkdirAll(m.RunDir, 0o755), os.WriteFile(filepath.Join(m.RunDir, "layout-complete"), nil, 0o600))
}

// catchUp runs the steps from config_url that this boot's earlier stages missed, because the remote configuration had
// not been fetched yet. Otherwise the users that it defines would be missing until the next boot.
func (m Machine) catchUp(ctx context.Context, name string, cfg *config.Config, runner steps.Runner) error {
	marker := filepath.Join(m.RunDir, "boot-without-config-url")
	if name == "boot" && cfg.Incomplete() {
		return errors.Join(os.MkdirAll(m.RunDir, 0o755), os.WriteFile(marker, nil, 0o600))
	}
	hasNetwork := name == "network" || name == "reconcile"
	if !exists(marker) || cfg.Incomplete() || !hasNetwork {
		return nil
	}
	src := m.Sources
	src.Fetcher, src.Cache = nil, nil
	before, err := m.loadStages(src)
	err = errors.Join(err, os.Remove(marker))
	missed := []string{"initramfs", "fs", "boot"}
	if name == "reconcile" {
		missed = append(missed, "network")
	}
	runner.Completed, runner.Previous, runner.OnNewStepError = before, nil, nil
	for _, stage := range missed {
		err = errors.Join(err, runner.RunStage(ctx, stage, runner.WithEarlyKeys(cfg.Stages())))
	}
	return err
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func timeoutError(stage string, limit time.Duration) error {
	return fmt.Errorf("stage %s timed out after %s", stage, condition.FormatDuration(limit))
}
