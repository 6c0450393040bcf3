package stagespec

import (
	"maps"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
)

// CanSyncTo reports whether steps.Runner.Sync has the same effect as booting with next instead of s.
func (s Stages) CanSyncTo(next Stages) bool {
	before := s.AutomaticSteps()
	after := next.AutomaticSteps()
	if !reflect.DeepEqual(withoutSynced(before), withoutSynced(after)) {
		return false
	}
	was := FindLoginSteps(before)
	is := FindLoginSteps(after)
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(was.Keys)), maps.Keys(is.Keys)) {
		needsBoot := slices.ContainsFunc(slices.Concat(before, after), func(step PlacedStep) bool {
			return step.editsAccount(name)
		})
		if needsBoot && !reflect.DeepEqual(was.Definitions(name), is.Definitions(name)) {
			return false
		}
	}
	return true
}

// AutomaticSteps returns the steps that a machine runs by itself, in execution order.
func (s Stages) AutomaticSteps() []PlacedStep {
	stages, _ := s.Steps() // Check reports invalid stages
	return AutomaticSteps(stages)
}

// runsOnEveryBoot reports whether a step has no condition, and runs in every boot with all file systems mounted.
func (s PlacedStep) runsOnEveryBoot() bool {
	stage, _, _ := strings.Cut(s.Phase, ".")
	return len(conditionsOf(s.Stage)) == 0 && slices.Contains([]string{"initramfs", "fs", "boot", "network"}, stage)
}

// withoutSynced returns the steps that run at boot, without the parts that steps.Runner.Sync applies.
func withoutSynced(steps []PlacedStep) (rest []PlacedStep) {
	synced := K3sFiles(steps)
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
		if kind, _ := KindOf(step.Phase); kind.AtBoot && !isFullySynced {
			rest = append(rest, step)
		}
	}
	return rest
}

// accountToolPattern matches a command that may edit an account.
var accountToolPattern = regexp.MustCompile(`\b(useradd|usermod|adduser|gpasswd|chpasswd|passwd|chage|chsh)\b`)

// editsAccount reports whether a step may change a user's account in a way that only a boot can repeat.
func (s PlacedStep) editsAccount(name string) bool {
	_, defines := s.Users[name]
	byDefinition := defines && !s.runsOnEveryBoot()
	byCommand := slices.ContainsFunc(s.Commands, func(command string) bool {
		return accountToolPattern.MatchString(command) && strings.Contains(command, name)
	})
	byEntity := slices.ContainsFunc(slices.Concat(s.EnsureEntities, s.DeleteEntities), func(e schema.YipEntity) bool {
		return strings.Contains(e.Entity, name)
	})
	return byDefinition || byCommand || byEntity
}

// EarlyKeys holds the keys and key sources of each user that the next configuration has. It is nil without one.
type EarlyKeys map[string][]string

// replaceIn edits the steps that run on every boot. A removed user keeps a locked account, which other steps may need.
func (keys EarlyKeys) replaceIn(stages map[string][]schema.Stage) {
	if keys == nil {
		return
	}
	for stage, steps := range stages {
		for _, step := range steps {
			if (PlacedStep{stage, step}).runsOnEveryBoot() {
				keys.replaceInStep(step)
			}
		}
	}
}

func (keys EarlyKeys) replaceInStep(step schema.Stage) {
	for name := range step.SSHKeys {
		step.SSHKeys[name] = keys[name]
	}
	for name, user := range step.Users {
		lines, stays := keys[name]
		user.SSHAuthorizedKeys = lines
		user.LockPasswd = user.LockPasswd || !stays
		step.Users[name] = user
	}
}
