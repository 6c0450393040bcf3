package steps

import (
	"encoding/json"
	"fmt"
	"os"
	"path"
	"slices"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/durable"
)

// A configuration may wait for the maintenance window, and then be rolled back. The removal of an SSH key must do neither.
// So the existing users get their keys from the next configuration at once, and keep them until one has been applied.

// earlyKeysFile holds the [stagespec.EarlyKeys].
const earlyKeysFile = "/usr/local/.muster/ssh-keys-next.json"

// SetEarlyKeys records the keys of next for [Runner.WithEarlyKeys]. It does nothing if only a new
// account or a new source of keys could log in afterwards, because next may never be applied.
func (r Runner) SetEarlyKeys(current, next stagespec.Stages) error {
	before := stagespec.FindLoginSteps(current.AutomaticSteps()).Keys
	after := stagespec.FindLoginSteps(next.AutomaticSteps()).Keys
	var needsAccess, keepsAccess bool
	for name, lines := range after {
		known, exists := before[name]
		works := func(line string) bool { return !stagespec.IsKeySource(line) || slices.Contains(known, line) }
		needsAccess = needsAccess || !exists || len(lines) > 0
		keepsAccess = keepsAccess || (exists && slices.ContainsFunc(lines, works))
	}
	if isPartial := next.Unreadable || next.Incomplete; isPartial || (needsAccess && !keepsAccess) {
		return nil
	}
	if err := saveJSON(r.files(), earlyKeysFile, after); err != nil {
		return fmt.Errorf("save the SSH keys of the next configuration: %w", err)
	}
	return nil
}

// ClearEarlyKeys ends the effect of [Runner.SetEarlyKeys].
func (r Runner) ClearEarlyKeys() error {
	name, err := r.files().RawPath(earlyKeysFile)
	if err != nil {
		return err
	}
	if err := os.Remove(name); isAbsent(err) {
		return nil
	} else if err != nil {
		return err
	}
	return durable.Sync(path.Dir(name))
}

// WithEarlyKeys returns s with the keys of the next configuration, if there is one.
func (r Runner) WithEarlyKeys(s stagespec.Stages) stagespec.Stages {
	var keys stagespec.EarlyKeys
	if text, err := r.files().ReadFile(earlyKeysFile); err == nil && json.Unmarshal(text, &keys) == nil {
		s.EarlyKeys = keys
	}
	return s
}
