package steps

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
)

// resourceKind is a kind of state that steps create and that can survive a reboot. Accounts, groups, sysctls and
// modules cannot, and keygrants.go handles SSH keys.
type resourceKind string

const (
	kindFile      resourceKind = "file"
	kindDirectory resourceKind = "directory"
	kindUnit      resourceKind = "unit" // the symlinks that enable or mask a systemd unit
)

// resource identifies a file or directory by its path, or a unit by its name.
type resource struct {
	Kind resourceKind `json:"kind"`
	Name string       `json:"name"`
}

// A declaration is one step's request for a resource.
type declaration struct {
	resource
	// id distinguishes different declarations of the same resource. It is derived from the stage, the step's
	// conditions, and any state that rerunning the step would not overwrite, such as the variables that it merges into
	// a file.
	id string
	// content identifies the content, mode and owner of a file of K3s. Other files have none, so that a boot with an
	// unchanged configuration writes them even if the journal's disk is full.
	content string
	// onlyCreates is true if the step leaves an existing resource unchanged.
	onlyCreates bool
}

// digest returns a hash of values, which must be encodable as JSON.
func digest(values ...any) string {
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
		all["files"] = digest(step.IfFiles)
	}
	maps.DeleteFunc(all, func(_, value string) bool { return value == "" })
	return all
}

// placedStep is a normalized step with the stage that it runs in, including .before or .after.
type placedStep struct {
	stage string
	schema.Stage
}

// automaticSteps returns the steps that a machine runs by itself, in execution order.
func automaticSteps(stages map[string][]schema.Stage) (all []placedStep) {
	for _, kind := range Kinds {
		if kind.When == "" {
			continue
		}
		for _, name := range kind.Names {
			for _, suffix := range stageSuffixes {
				for _, step := range normalizeSteps(sortSteps(stages[name+suffix])) {
					all = append(all, placedStep{name + suffix, step})
				}
			}
		}
	}
	return all
}

func (s placedStep) declare(kind resourceKind, name string, details ...any) declaration {
	if kind != kindUnit {
		name = path.Join("/", name)
	}
	return declaration{resource: resource{kind, name}, id: digest(s.stage, conditionsOf(s.Stage), details)}
}

// declarers lists, for each action that creates resources, the function that names them.
var declarers = []func(placedStep) []declaration{
	placedStep.dns, placedStep.downloads, placedStep.directories, placedStep.files, placedStep.commands,
	placedStep.timesyncd, placedStep.systemctl, placedStep.environment,
}

func (s placedStep) declarations() (all []declaration) {
	for _, declarer := range declarers {
		all = append(all, declarer(s)...)
	}
	return all
}

func (s placedStep) dns() []declaration {
	if len(s.Dns.Nameservers) == 0 {
		return nil
	}
	return []declaration{s.declare(kindFile, cmp.Or(s.Dns.Path, "/etc/resolv.conf"))}
}

func (s placedStep) downloads() (all []declaration) {
	for _, d := range s.Downloads {
		all = append(all, s.declare(kindFile, d.Path, d.URL)) // yip would resume the file of another URL
	}
	return all
}

func (s placedStep) directories() (all []declaration) {
	for _, d := range s.Directories {
		declared := s.declare(kindDirectory, d.Path)
		declared.onlyCreates = d == schema.Directory{Path: d.Path}
		all = append(all, declared)
	}
	return all
}

func (s placedStep) file(f schema.File) declaration {
	d := s.declare(kindFile, f.Path)
	if isBelowAny(d.Name, k3sDirs) {
		d.content = digest(f)
	}
	return d
}

// unitDir holds the administrator's units, and the symlinks that enable and mask units.
const unitDir = "/etc/systemd/system"

// files also declares a unit for each unit file, because the unit's symlinks would dangle once the file is removed.
func (s placedStep) files() (all []declaration) {
	for _, f := range s.Files {
		d := s.file(f)
		if all = append(all, d); path.Dir(d.Name) == unitDir {
			all = append(all, s.units("file", path.Base(d.Name))...)
		}
	}
	return all
}

// systemctlPattern matches a command that changes the symlinks of units, with its verb and arguments.
var systemctlPattern = regexp.MustCompile(`\bsystemctl(?: +--?\S+)* +(enable|disable|mask|unmask) +([^;&|<>#\n]+)`)

// commands declares the units that commands enable, which is how cloud-init users do it. Other effects of commands are
// unknown.
func (s placedStep) commands() (all []declaration) {
	for _, match := range systemctlPattern.FindAllStringSubmatch(strings.Join(s.Commands, "\n"), -1) {
		all = append(all, s.units(match[1], match[2])...)
	}
	return all
}

var (
	unitNamePattern = regexp.MustCompile(`^\w[\w@.:\\-]*$`)
	unitTypes       = []string{
		".service", ".socket", ".timer", ".path", ".mount", ".automount", ".swap", ".target", ".slice",
	}
)

// units declares the units among the arguments of a systemctl verb.
func (s placedStep) units(verb string, args ...string) (all []declaration) {
	for name := range strings.FieldsSeq(strings.Join(args, " ")) {
		if name = strings.Trim(name, `"'`); !slices.Contains(unitTypes, path.Ext(name)) {
			name += ".service"
		}
		if unitNamePattern.MatchString(name) {
			all = append(all, s.declare(kindUnit, name, verb))
		}
	}
	return all
}

func (s placedStep) systemctl() []declaration {
	u := s.Systemctl
	all := slices.Concat(s.units("enable", u.Enable...), s.units("disable", u.Disable...), s.units("mask", u.Mask...))
	for _, o := range u.Overrides {
		service := strings.TrimSuffix(o.Service, plugins.DefaultServiceExt) + plugins.DefaultServiceExt
		name := strings.TrimSuffix(cmp.Or(o.Name, plugins.DefaultOverrideName), plugins.DefaultOverrideExt)
		if o.Service != "" && o.Content != "" {
			all = append(all, s.declare(kindFile, path.Join(unitDir, service+".d", name+plugins.DefaultOverrideExt)))
		}
	}
	return all
}

func (s placedStep) timesyncd() []declaration {
	return s.mergedFile("/etc/systemd/timesyncd.conf.d/10-yip.conf", s.TimeSyncd)
}

func (s placedStep) environment() []declaration {
	return s.mergedFile(cmp.Or(s.EnvironmentFile, "/etc/environment"), s.Environment)
}

// mergedFile declares a file to which yip adds settings, once for each setting.
func (s placedStep) mergedFile(name string, settings map[string]string) (all []declaration) {
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		all = append(all, s.declare(kindFile, name, key))
	}
	return all
}

// effects identifies everything that a step leaves on a running machine, except for what commands do.
func (s placedStep) effects() (all []string) {
	for _, d := range s.declarations() {
		all = append(all, digest(d.resource, d.id))
	}
	add := func(field string, values ...any) { all = append(all, digest(conditionsOf(s.Stage), field, values)) }
	for name, user := range s.Users {
		for _, key := range keyLines(user.SSHAuthorizedKeys) {
			add("key", name, key)
		}
		user.SSHAuthorizedKeys = nil
		add("user", name, user)
	}
	for name, keys := range s.SSHKeys {
		for _, key := range keyLines(keys) {
			add("key", name, key)
		}
	}
	for key := range s.Sysctl {
		add("sysctl", key)
	}
	for _, name := range slices.Concat(s.Modules, s.Systemctl.Start) {
		add("start", name)
	}
	for _, entity := range slices.Concat(s.EnsureEntities, s.DeleteEntities) {
		add("entity", entity)
	}
	return all
}

// Withdraws reports whether a stage of s creates something on the machine that the same stage of next does not.
// Removing that requires a reboot.
func (s Stages) Withdraws(next Stages, stage string) bool {
	effects := func(s Stages) (all []string) {
		stages, _ := s.Steps() // Check reports invalid stages
		for _, step := range normalizeSteps(sortSteps(stages[stage])) {
			all = append(all, placedStep{stage, step}.effects()...)
		}
		return all
	}
	kept := effects(next)
	return slices.ContainsFunc(effects(s), func(effect string) bool { return !slices.Contains(kept, effect) })
}
