package steps

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"slices"

	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/durable"
)

// Sync applies the parts of the boot stages that need no reboot: the files of K3s, users and SSH keys. It removes those
// that have left the configuration.
func (r Runner) Sync(ctx context.Context, s stagespec.Stages) error {
	m := newMachine(r.files(), s)
	return errors.Join(m.syncK3sFiles(), r.syncLogins(ctx, m, s))
}

// Outdated returns the sorted names of the listed files that have left the configuration but still exist, and of the
// K3s files and users that [Runner.Sync] has not applied yet.
func (r Runner) Outdated(s stagespec.Stages) (names []string, err error) {
	m := newMachine(r.files(), s)
	list, err := m.loadList()
	if err != nil {
		return nil, err
	}
	for _, f := range list {
		if !f.IsDir && !m.isDeclared(f.ID) && m.exists(f) {
			names = append(names, f.Name)
		}
	}
	for name, f := range stagespec.K3sFiles(m.steps) {
		if !m.isWritten(f) {
			names = append(names, name)
		}
	}
	logins, err := loadLoginRecords(m.files)
	if err != nil {
		return nil, err
	}
	for _, name := range logins.changed(wantedLogins(stagespec.FindLoginSteps(m.steps))) {
		names = append(names, "user "+name)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// stepsLock guards the file list, K3s's files and the SSH keys, because the agent runs alongside the late stages.
const stepsLock = "/run/muster/steps.lock"

// replaceFile replaces a file atomically unless it has this content, and creates its directory.
func replaceFile(files vfs.FS, name, content string, mode fs.FileMode) error {
	raw, err := files.RawPath(name)
	if err == nil {
		_, err = durable.WriteIfChanged(raw, []byte(content), mode)
	}
	return err
}

// saveJSON is like [replaceFile], for a value that only root may read.
func saveJSON(files vfs.FS, name string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return replaceFile(files, name, string(text), 0o600)
}
