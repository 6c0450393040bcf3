package steps

import (
	"context"
	"errors"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
)

// Sync applies the parts of the boot stages that need no reboot: the files of K3s, users and SSH keys. It removes those
// that have left the configuration.
func (r Runner) Sync(ctx context.Context, s Stages) error {
	j, err := r.openJournal(s)
	if err != nil {
		return err
	}
	return errors.Join(r.syncK3sFiles(ctx, j), r.syncLogins(ctx, j, s))
}

// CanSyncTo reports whether [Runner.Sync] has the same effect as booting with next instead of s.
func (s Stages) CanSyncTo(next Stages) bool {
	before := s.automaticSteps()
	after := next.automaticSteps()
	if !reflect.DeepEqual(withoutSynced(before), withoutSynced(after)) {
		return false
	}
	was := findLoginSteps(before)
	is := findLoginSteps(after)
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(was.keys)), maps.Keys(is.keys)) {
		needsBoot := slices.ContainsFunc(slices.Concat(before, after), func(step placedStep) bool {
			return step.editsAccount(name)
		})
		if needsBoot && !reflect.DeepEqual(was.definitions(name), is.definitions(name)) {
			return false
		}
	}
	return true
}

func (s Stages) automaticSteps() []placedStep {
	stages, _ := s.Steps() // Check reports invalid stages
	return automaticSteps(stages)
}

// runsOnEveryBoot reports whether a step has no condition, and runs in every boot with all file systems mounted.
func (s placedStep) runsOnEveryBoot() bool {
	stage, _, _ := strings.Cut(s.stage, ".")
	return len(conditionsOf(s.Stage)) == 0 && slices.Contains([]string{"initramfs", "fs", "boot", "network"}, stage)
}

// withoutSynced returns the steps that run at boot, without the parts that [Runner.Sync] applies.
func withoutSynced(steps []placedStep) (rest []placedStep) {
	synced := k3sFiles(steps)
	for _, step := range steps {
		hadSyncedParts := len(step.Files)+len(step.Users)+len(step.SSHKeys) > 0
		step.Files = slices.DeleteFunc(slices.Clone(step.Files), func(f schema.File) bool {
			_, isSynced := synced[path.Join("/", f.Path)]
			return isSynced
		})
		if len(step.Files) == 0 {
			step.Files = nil
		}
		if step.runsOnEveryBoot() || len(step.Users)+len(step.SSHKeys) == 0 { // yip leaves empty maps
			step.Users = nil
			step.SSHKeys = nil
		}
		isFullySynced := hadSyncedParts && reflect.DeepEqual(step.Stage, schema.Stage{Name: step.Name})
		if kind, _ := KindOf(step.stage); kind.AtBoot && !isFullySynced {
			rest = append(rest, step)
		}
	}
	return rest
}
