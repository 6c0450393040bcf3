package bootstage

import (
	"context"
	"errors"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/internal/sanitize"
)

// SyncK3sFiles brings the files of K3s up to date with the configuration, without a reboot. If that fails for a
// configuration on trial, it rolls the configuration and the files back, and reports that it did.
func (m Machine) SyncK3sFiles(ctx context.Context) (rolledBack bool, err error) {
	if err = m.syncK3sFiles(ctx); err == nil || ctx.Err() != nil {
		return false, err
	}
	from, failed := m.Store.Rollback(condition.ConfigStepFailed.New("error", sanitize.Line(err.Error())))
	if failed != nil || from == nil {
		return false, errors.Join(err, failed)
	}
	return true, errors.Join(err, m.syncK3sFiles(ctx))
}

func (m Machine) syncK3sFiles(ctx context.Context) error {
	if m.isMaintenanceBoot() || m.Store.RestartPending() { // the next boot writes them
		return nil
	}
	stages, err := config.LoadStages(m.Sources)
	if err != nil {
		return err
	}
	return m.runner().SyncK3sFiles(ctx, *stages)
}

// Outdated returns the files, directories and units that should have been removed or written, but were not.
func (m Machine) Outdated() ([]string, error) {
	stages, err := config.LoadStages(m.Sources)
	if err != nil {
		return nil, err
	}
	return m.runner().Outdated(*stages)
}

// restore completes a rollback. The backups bring back files that the failed configuration has removed, and these must
// not be mistaken for files that the machine had before any configuration.
func (m Machine) restore() error {
	state, err := m.Store.Read()
	if err != nil || state.Trial == nil || !state.Trial.IsRollingBack() {
		return err
	}
	stages, err := config.LoadStages(m.Sources)
	if err == nil {
		err = m.runner().ClaimUnder(state.Trial.BackedUpDirs, *stages)
	}
	return errors.Join(err, m.Store.Restore())
}

func (m Machine) runner() steps.Runner {
	runner := m.Runner
	runner.Managed = true
	return runner
}
