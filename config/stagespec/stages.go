// Package stagespec converts a cloud-config to yip's steps, validates them and compares them. The steps come from the
// stages block, from cloud-init keys, and from the settings that Kairos's installer would apply once.
//
// It runs nothing, and builds on every operating system. Package steps runs the result on a machine.
package stagespec

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
)

// Stages holds the steps of a configuration, from the stages block, the cloud-init keys and the install block. The zero
// value has no steps.
type Stages struct {
	Root       *tree.Node              // all files, merged
	CloudInit  []*tree.Node            // each file's cloud-init keys, in load order
	Machine    func() template.Machine // data for templates; nil when only validating
	Unreadable bool                    // not all files could be read
	Incomplete bool                    // a file was skipped or a server was unreachable

	EarlyKeys EarlyKeys
}

// StageSummary lists the names of a stage's steps.
type StageSummary struct {
	Stage string   `json:"stage"` // as written, "boot.before" included
	Steps []string `json:"steps"` // in source order; an unnamed step appears as "step 2"
}

// List returns a summary of each stage, sorted by name.
func (s Stages) List() ([]StageSummary, error) {
	all := []StageSummary{}
	stages, err := s.Steps()
	for _, name := range slices.Sorted(maps.Keys(stages)) {
		one := StageSummary{Stage: name, Steps: []string{}}
		for i, step := range stages[name] {
			one.Steps = append(one.Steps, cmp.Or(step.Name, fmt.Sprintf("step %d", i+1)))
		}
		all = append(all, one)
	}
	return all, err
}

// StageEqual reports whether a stage, including its .before and .after phases, has the same steps in s and other.
func (s Stages) StageEqual(other Stages, name string) bool {
	a, err := s.Steps()
	b, err2 := other.Steps()
	return err == nil && err2 == nil && !slices.ContainsFunc(StageSuffixes, func(part string) bool {
		return len(a[name+part])+len(b[name+part]) > 0 && !reflect.DeepEqual(a[name+part], b[name+part])
	})
}

// StageDigest identifies the steps of a stage, including its .before and .after phases.
func (s Stages) StageDigest(name string) string { return Digest(s.stepsOf(name)) }

// HasStage reports whether a stage, or its .before or .after phase, has steps.
func (s Stages) HasStage(name string) bool { return len(s.stepsOf(name)) > 0 }

func (s Stages) stepsOf(name string) (all []schema.Stage) {
	stages, _ := s.Steps() // Check reports invalid stages
	for _, part := range StageSuffixes {
		all = append(all, stages[name+part]...)
	}
	return all
}

// Steps returns the steps by stage. It returns an error if a step does not match yip's schema.
func (s Stages) Steps() (map[string][]schema.Stage, error) {
	stages := s.expandCloudInit()
	if mounts := s.mountsStep(); len(mounts.Environment) > 0 {
		stages["rootfs"] = append(stages["rootfs"], mounts)
	}
	var written map[string][]schema.Stage
	if block := s.Root.Get("stages"); block != nil && block.YAML().Decode(&written) != nil {
		return nil, errInvalidStep
	}
	for name, steps := range written {
		for i := range steps {
			steps[i].Hostname = s.renderHostname(steps[i].Hostname)
		}
		stages[name] = append(stages[name], steps...)
	}
	s.EarlyKeys.replaceIn(stages)
	for _, name := range slices.Sorted(maps.Keys(stages)) {
		if part, _, _ := strings.Cut(name, "."); slices.Contains(PreNetworkStages, part) {
			for i := range stages[name] {
				if later, found := deferKeyFetch(&stages[name][i]); found {
					stages["network"] = append(stages["network"], later)
				}
			}
		}
	}
	return stages, nil
}

// PreNetworkStages are the stages that run before the network is up, in order.
var PreNetworkStages = []string{"rootfs", "initramfs", "fs", "boot"}

// deferKeyFetch removes key sources such as github:NAME from a step, and returns a step that fetches them once the
// network is up. Otherwise users without another key could not log in (kairos#3626).
func deferKeyFetch(step *schema.Stage) (later schema.Stage, found bool) {
	fetched := map[string][]string{}
	others := func(name string, keys []string) (rest []string) {
		for _, key := range KeyLines(keys) {
			if IsKeySource(key) {
				fetched[name] = append(fetched[name], key)
			} else {
				rest = append(rest, key)
			}
		}
		return rest
	}
	for name, keys := range step.SSHKeys {
		step.SSHKeys[name] = others(name, keys)
	}
	for name, user := range step.Users {
		user.SSHAuthorizedKeys = others(name, user.SSHAuthorizedKeys)
		step.Users[name] = user
	}
	return schema.Stage{
		Name: step.Name, SSHKeys: fetched, If: step.If, IfFiles: step.IfFiles, Node: step.Node, OnlyIfOs: step.OnlyIfOs,
		OnlyIfOsVersion: step.OnlyIfOsVersion, OnlyIfArch: step.OnlyIfArch, OnlyIfServiceManager: step.OnlyIfServiceManager,
	}, len(fetched) > 0
}

// Hostname returns the host name that unconditional steps set, or "".
func (s Stages) Hostname() (name string) {
	stages, _ := s.Steps() // Check reports invalid stages
	for _, stage := range slices.Sorted(maps.Keys(stages)) {
		for _, step := range stages[stage] {
			if step.If == "" && step.Node == "" && len(step.IfFiles) == 0 {
				name = cmp.Or(step.Hostname, name)
			}
		}
	}
	return name
}

// SSHKeys returns the authorized_keys entries of all users, including sources such as github:NAME.
func (s Stages) SSHKeys() (keys []string, err error) {
	stages, err := s.Steps()
	for _, stage := range slices.Sorted(maps.Keys(stages)) {
		for _, step := range stages[stage] {
			for _, user := range slices.Sorted(maps.Keys(step.Users)) {
				keys = append(keys, step.Users[user].SSHAuthorizedKeys...)
			}
			for _, user := range slices.Sorted(maps.Keys(step.SSHKeys)) {
				keys = append(keys, step.SSHKeys[user]...)
			}
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys), err
}

// LoginConfig returns a cloud-config that only creates the users and authorizes their SSH keys. It contains no secrets.
func (s Stages) LoginConfig() ([]byte, error) {
	stages, err := s.Steps()
	if err != nil {
		return nil, err
	}
	logins := map[string][]schema.Stage{}
	for name, steps := range stages {
		for _, step := range steps {
			if len(step.Users)+len(step.SSHKeys) == 0 {
				continue
			}
			users := map[string]schema.User{}
			for userName, user := range step.Users {
				users[userName] = schema.User{
					Groups: user.Groups, PrimaryGroup: user.PrimaryGroup, UID: user.UID, Shell: user.Shell, Homedir: user.Homedir,
					SSHAuthorizedKeys: user.SSHAuthorizedKeys,
				}
			}
			logins[name] = append(logins[name], schema.Stage{
				Name: "logins", If: step.If, Node: step.Node, IfFiles: step.IfFiles, Users: users, SSHKeys: step.SSHKeys,
			})
		}
	}
	text, err := yaml.Marshal(map[string]any{"stages": logins})
	return append([]byte("#cloud-config\n"), text...), err
}

// errInvalidStep is returned for stages that [Check] rejects.
var errInvalidStep = errors.New("invalid step definition")

// StageSuffixes are the three phases of a stage, as in Kairos.
var StageSuffixes = []string{".before", "", ".after"}

// SortSteps orders each step after those that its "after" field names, as STEP or FILE.STEP. It ignores cycles and
// unknown names; yip would exit the process on an unknown name.
func SortSteps(steps []schema.Stage) []schema.Stage {
	ordered, placed := make([]schema.Stage, 0, len(steps)), make([]bool, len(steps))
	var place func(int)
	place = func(i int) {
		if placed[i] {
			return
		}
		placed[i] = true
		for _, before := range steps[i].After {
			for j, s := range steps {
				if s.Name != "" && (before.Name == s.Name || strings.HasSuffix(before.Name, "."+s.Name)) {
					place(j)
				}
			}
		}
		step := steps[i]
		step.After = nil
		ordered = append(ordered, step)
	}
	for i := range steps {
		place(i)
	}
	return ordered
}

// Digest returns a hash of values, which must be encodable as JSON.
func Digest(values ...any) string {
	text, _ := json.Marshal(values) // yip's schema has only strings, numbers, lists and maps
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// conditionsOf returns the set conditions of a step. It is empty for a step that always runs.
func conditionsOf(step schema.Stage) map[string]string {
	all := map[string]string{
		"if": step.If, "node": step.Node, "os": step.OnlyIfOs, "version": step.OnlyIfOsVersion,
		"arch": step.OnlyIfArch, "manager": step.OnlyIfServiceManager,
	}
	if len(step.IfFiles) > 0 {
		all["files"] = Digest(step.IfFiles)
	}
	maps.DeleteFunc(all, func(_, value string) bool { return value == "" })
	return all
}

// PlacedStep is a normalized step with the stage that it runs in, including .before or .after.
type PlacedStep struct {
	Phase string
	schema.Stage
}

// AutomaticSteps returns the steps that a machine runs by itself, in execution order.
func AutomaticSteps(stages map[string][]schema.Stage) (all []PlacedStep) {
	for _, kind := range Kinds {
		if kind.When == "" {
			continue
		}
		for _, name := range kind.Names {
			for _, suffix := range StageSuffixes {
				for _, step := range NormalizeSteps(SortSteps(stages[name+suffix])) {
					all = append(all, PlacedStep{name + suffix, step})
				}
			}
		}
	}
	return all
}
