package config

import (
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/upstream"
)

// bootStageRestart returns what a change to a cloud-init key or to a boot stage must restart.
func bootStageRestart(before, after stagespec.Stages) Restart {
	switch {
	case !before.CanSyncTo(after):
		return RestartMachine
	case before.K3sStartupDigest() != after.K3sStartupDigest():
		return RestartK3s
	case before.K3sWatchedDigest() != after.K3sWatchedDigest():
		return RestartPods
	}
	return RestartNone
}

// stageRestart returns what a change to a stage must restart. atBoot is the result of [bootStageRestart].
func stageRestart(before, after stagespec.Stages, stage string, atBoot Restart) Restart {
	switch kind, _ := stagespec.KindOf(stage); {
	case kind.When == "": // the stage never runs automatically
		return RestartNone
	case kind.AtBoot:
		return atBoot
	case before.Withdraws(after, stage):
		return RestartMachine
	}
	return RestartAgent // not a boot stage, but one machine must still try it first
}

// RemovedManifestWarnings returns a warning for each manifest that is written by before but not by after.
func RemovedManifestWarnings(before, after *Config) (warnings []string) {
	kept := after.Stages().Manifests()
	for _, name := range before.Stages().Manifests() {
		if !slices.Contains(kept, name) && slices.Contains(upstream.ManifestExtensions, path.Ext(name)) {
			warnings = append(warnings, sanitize.Line(name)+" is removed, but K3s does not delete its resources. "+
				"To delete them, first apply the file with empty content, or use kubectl delete")
		}
	}
	return warnings
}

// OSImageKeys returns the keys of c that have no effect on a package installation, because only a Muster OS image runs
// their stages.
func (c *Config) OSImageKeys() (keys []string) {
	for _, key := range stagespec.CloudInitKeys {
		if len(c.cloudInit(key).Items) > 0 {
			keys = append(keys, key)
		}
	}
	for _, block := range []string{"", "data_disk", "install", "stages"} {
		values := c.root
		if block != "" {
			values = c.root.Get(block)
		}
		for _, name := range unionKeys(values) {
			key := strings.TrimPrefix(block+"."+tree.SafeKey(name), ".")
			isSet := values.Get(name).Is(tree.Scalar) || !values.Get(name).IsZero() // ssh_pwauth: false counts
			if needsOSImage(key) && isSet && !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// needsOSImage reports whether a key takes effect in a stage that the agent does not run, or on the machine's disks.
func needsOSImage(key string) bool {
	block, name, nested := strings.Cut(key, ".")
	switch {
	case !nested:
		return slices.Contains(stagespec.CloudInitKeys, key) || restartFor("", key) == RestartMachine
	case block == "stages":
		kind, _ := stagespec.KindOf(name)
		return kind.When != "" && !kind.ByAgent
	}
	return block == "data_disk" || restartFor(block, name) == RestartMachine
}

// adaptToHostOS returns the effect of a change on a package installation. Muster never reboots such a machine to apply
// a change.
func (c Change) adaptToHostOS() Change {
	kind, _ := stagespec.KindOf(strings.TrimPrefix(c.Key, "stages."))
	switch {
	case needsOSImage(c.Key):
		c.Restart, c.NeedsOSImage = RestartNone, true
	case kind.AtBoot:
		c.Restart, c.AwaitsReboot = RestartNone, true
	case c.Restart == RestartMachine:
		c.Restart = RestartAgent // it runs the other stages
	}
	return c
}
