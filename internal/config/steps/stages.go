// Package steps makes of a cloud-config what a machine does with each start, and has yip do it: the stages that stand
// in it, cloud-init's keys, and what Kairos's installer would have made once. It also says what yip will not read,
// before a machine finds out.
package steps

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/internal/config/template"
	"github.com/muster-edge/muster/internal/config/tree"
)

// Stages are those of a configuration: what stands under stages, and what is made of cloud-init's keys and of the block
// install. The zero value has none.
type Stages struct {
	Root       *tree.Node              // of all files together
	CloudInit  []*tree.Node            // cloud-init's keys of each file, in the order in which they were read
	Machine    func() template.Machine // that reads the configuration; nil: it is only checked
	Unreadable bool                    // not all files could be read
	Incomplete bool                    // more may belong to it: a file that was passed over, a server out of reach
}

// StageSummary is a stage that a configuration has, by names.
type StageSummary struct {
	Stage string   `json:"stage"` // as written, "boot.before" included
	Steps []string `json:"steps"` // names in the order they are written; a step without is "step 2"
}

// List names what a configuration would run, in the order of the stages' names.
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

// StageEqual tells whether a stage has the same steps in both, with those before and after it.
func (s Stages) StageEqual(other Stages, name string) bool {
	a, err := s.Steps()
	b, err2 := other.Steps()
	return err == nil && err2 == nil && !slices.ContainsFunc(stageSuffixes, func(part string) bool {
		return len(a[name+part])+len(b[name+part]) > 0 && !reflect.DeepEqual(a[name+part], b[name+part])
	})
}

// Steps returns what yip is to do, by stage. The error says that a step is written in a way that yip cannot hold.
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

// PreNetworkStages are the stages that run before there is a network, in their order.
var PreNetworkStages = []string{"rootfs", "initramfs", "fs", "boot"}

// deferKeyFetch takes the SSH keys out of a step that have to be fetched, such as github:NAME, and returns the step that gives
// them to their users once there is a network. Without it, people who have no other key could not log in (kairos#3626).
func deferKeyFetch(step *schema.Stage) (later schema.Stage, found bool) {
	fetched := map[string][]string{}
	others := func(name string, keys []string) (rest []string) {
		for _, key := range keyLines(keys) {
			if isKeySource(key) {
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

// Hostname is the name that steps without a condition give a machine, "" if none does.
func (s Stages) Hostname() (name string) {
	stages, _ := s.Steps() // Check refuses what cannot be read
	for _, stage := range slices.Sorted(maps.Keys(stages)) {
		for _, step := range stages[stage] {
			if step.If == "" && step.Node == "" && len(step.IfFiles) == 0 {
				name = cmp.Or(step.Hostname, name)
			}
		}
	}
	return name
}

// SSHKeys are those of all who may log in, as authorized_keys has them, and names such as github:NAME.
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

// LoginConfig is a cloud-config that lets those in who have an SSH key, and does nothing else. No secret is in it.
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

// errInvalidStep is of a file that Check refuses.
var errInvalidStep = errors.New("a step is not what yip can hold")
