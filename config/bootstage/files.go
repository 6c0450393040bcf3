package bootstage

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Sync brings the files of K3s, the users and their SSH keys up to date with the configuration, without a reboot. If
// that fails for a configuration on trial, it rolls the configuration and its effects back, and reports that it did.
func (m Machine) Sync(ctx context.Context) (rolledBack bool, err error) {
	if err = m.sync(ctx); err == nil || ctx.Err() != nil {
		return false, err
	}
	from, failed := m.Store.Rollback(condition.ConfigStepFailed.New("error", sanitize.Line(err.Error())))
	if failed != nil || from == nil {
		return false, errors.Join(err, failed)
	}
	return true, errors.Join(err, m.sync(ctx))
}

func (m Machine) sync(ctx context.Context) error {
	if m.isMaintenanceBoot() || m.Store.RestartPending() { // the next boot writes them
		return nil
	}
	stages, err := m.loadStages(m.Sources)
	if err != nil {
		return err
	}
	return errors.Join(m.runner().Sync(ctx, *stages), m.updateRecoveryConfig(*stages))
}

// AdvanceKeys gives the users the SSH keys of a configuration that has yet to be applied, or again those of the machine's
// own if next is nil.
func (m Machine) AdvanceKeys(ctx context.Context, next *config.Config) error {
	if next == nil {
		return errors.Join(m.Runner.ClearEarlyKeys(), m.sync(ctx))
	}
	current, err := config.LoadStages(m.Sources)
	if err != nil {
		return err
	}
	return errors.Join(m.Runner.SetEarlyKeys(*current, next.Stages()), m.sync(ctx))
}

func (m Machine) loadStages(sources config.Sources) (*stagespec.Stages, error) {
	stages, err := config.LoadStages(sources)
	if err == nil {
		*stages = m.Runner.WithEarlyKeys(*stages)
	}
	return stages, err
}

// updateRecoveryConfig keeps a removed key from logging in to the recovery system of an encrypted machine.
func (m Machine) updateRecoveryConfig(s stagespec.Stages) error {
	isPartial := s.Unreadable || s.Incomplete
	if isPartial || !exists(m.RecoveryConfig) {
		return nil
	}
	text, err := s.LoginConfig()
	if err == nil {
		_, err = durable.WriteIfChanged(m.RecoveryConfig, text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("update the users of the recovery system: %w", err)
	}
	return nil
}

// Outdated returns the files and users that should have been removed or changed, but were not.
func (m Machine) Outdated() ([]string, error) {
	stages, err := m.loadStages(m.Sources)
	if err != nil {
		return nil, err
	}
	return m.runner().Outdated(*stages)
}

func (m Machine) runner() steps.Runner {
	runner := m.Runner
	runner.Managed = true
	runner.OutputFile = m.Store.StepOutputFile()
	return runner
}
