package stagespec

import (
	"cmp"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
)

// ResourceKind is a kind of state that steps create and that can survive a reboot. Accounts, groups, sysctls and
// modules cannot, and keygrants.go handles SSH keys.
type ResourceKind string

const (
	KindFile      ResourceKind = "file"
	KindDirectory ResourceKind = "directory"
	KindUnit      ResourceKind = "unit" // the symlinks that enable or mask a systemd unit
)

// Resource identifies a file or directory by its path, or a unit by its name.
type Resource struct {
	Kind ResourceKind `json:"kind"`
	Name string       `json:"name"`
}

// A Declaration is one step's request for a resource.
type Declaration struct {
	Resource
	// ID distinguishes different declarations of the same resource. It is derived from the stage, the step's
	// conditions, and any state that rerunning the step would not overwrite, such as the variables that it merges into
	// a file.
	ID string
	// Content identifies the content, mode and owner of a file of K3s. Other files have none, so that a boot with an
	// unchanged configuration writes them even if the journal's disk is full.
	Content string
	// OnlyCreates is true if the step leaves an existing resource unchanged.
	OnlyCreates bool
}

func (s PlacedStep) declare(kind ResourceKind, name string, details ...any) Declaration {
	if kind != KindUnit {
		name = path.Join("/", name)
	}
	return Declaration{Resource: Resource{kind, name}, ID: Digest(s.Phase, conditionsOf(s.Stage), details)}
}

// declarers lists, for each action that creates resources, the function that names them.
var declarers = []func(PlacedStep) []Declaration{
	PlacedStep.DeclaredDNS, PlacedStep.DeclaredDownloads, PlacedStep.DeclaredDirectories, PlacedStep.DeclaredFiles, PlacedStep.DeclaredCommands,
	PlacedStep.DeclaredTimesyncd, PlacedStep.DeclaredSystemctl, PlacedStep.DeclaredEnvironment,
}

func (s PlacedStep) Declarations() (all []Declaration) {
	for _, declarer := range declarers {
		all = append(all, declarer(s)...)
	}
	return all
}

func (s PlacedStep) DeclaredDNS() []Declaration {
	if len(s.Dns.Nameservers) == 0 {
		return nil
	}
	return []Declaration{s.declare(KindFile, cmp.Or(s.Dns.Path, "/etc/resolv.conf"))}
}

func (s PlacedStep) DeclaredDownloads() (all []Declaration) {
	for _, d := range s.Downloads {
		all = append(all, s.declare(KindFile, d.Path, d.URL)) // yip would resume the file of another URL
	}
	return all
}

func (s PlacedStep) DeclaredDirectories() (all []Declaration) {
	for _, d := range s.Directories {
		declared := s.declare(KindDirectory, d.Path)
		declared.OnlyCreates = d == schema.Directory{Path: d.Path}
		all = append(all, declared)
	}
	return all
}

func (s PlacedStep) file(f schema.File) Declaration {
	d := s.declare(KindFile, f.Path)
	if IsBelowAny(d.Name, K3sDirs) {
		d.Content = Digest(f)
	}
	return d
}

// UnitDir holds the administrator's units, and the symlinks that enable and mask units.
const UnitDir = "/etc/systemd/system"

// DeclaredFiles also declares a unit for each unit file, because the unit's symlinks would dangle once the file is removed.
func (s PlacedStep) DeclaredFiles() (all []Declaration) {
	for _, f := range s.Files {
		d := s.file(f)
		if all = append(all, d); path.Dir(d.Name) == UnitDir {
			all = append(all, s.units("file", path.Base(d.Name))...)
		}
	}
	return all
}

// systemctlPattern matches a command that changes the symlinks of units, with its verb and arguments.
var systemctlPattern = regexp.MustCompile(`\bsystemctl(?: +--?\S+)* +(enable|disable|mask|unmask) +([^;&|<>#\n]+)`)

// DeclaredCommands declares the units that commands enable, which is how cloud-init users do it. Other effects of commands are
// unknown.
func (s PlacedStep) DeclaredCommands() (all []Declaration) {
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
func (s PlacedStep) units(verb string, args ...string) (all []Declaration) {
	for name := range strings.FieldsSeq(strings.Join(args, " ")) {
		if name = strings.Trim(name, `"'`); !slices.Contains(unitTypes, path.Ext(name)) {
			name += ".service"
		}
		if unitNamePattern.MatchString(name) {
			all = append(all, s.declare(KindUnit, name, verb))
		}
	}
	return all
}

func (s PlacedStep) DeclaredSystemctl() []Declaration {
	u := s.Systemctl
	all := slices.Concat(s.units("enable", u.Enable...), s.units("disable", u.Disable...), s.units("mask", u.Mask...))
	for _, o := range u.Overrides {
		service := strings.TrimSuffix(o.Service, ".service") + ".service"
		name := strings.TrimSuffix(cmp.Or(o.Name, "override-yip"), ".conf")
		if o.Service != "" && o.Content != "" {
			all = append(all, s.declare(KindFile, path.Join(UnitDir, service+".d", name+".conf")))
		}
	}
	return all
}

func (s PlacedStep) DeclaredTimesyncd() []Declaration {
	return s.mergedFile("/etc/systemd/timesyncd.conf.d/10-yip.conf", s.TimeSyncd)
}

func (s PlacedStep) DeclaredEnvironment() []Declaration {
	return s.mergedFile(cmp.Or(s.EnvironmentFile, "/etc/environment"), s.Environment)
}

// mergedFile declares a file to which yip adds settings, once for each setting.
func (s PlacedStep) mergedFile(name string, settings map[string]string) (all []Declaration) {
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		all = append(all, s.declare(KindFile, name, key))
	}
	return all
}

// effects identifies everything that a step leaves on a running machine, except for what commands do.
func (s PlacedStep) effects() (all []string) {
	for _, d := range s.Declarations() {
		all = append(all, Digest(d.Resource, d.ID))
	}
	add := func(field string, values ...any) { all = append(all, Digest(conditionsOf(s.Stage), field, values)) }
	for name, user := range s.Users {
		for _, key := range KeyLines(user.SSHAuthorizedKeys) {
			add("key", name, key)
		}
		user.SSHAuthorizedKeys = nil
		add("user", name, user)
	}
	for name, keys := range s.SSHKeys {
		for _, key := range KeyLines(keys) {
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
		for _, step := range NormalizeSteps(SortSteps(stages[stage])) {
			all = append(all, PlacedStep{stage, step}.effects()...)
		}
		return all
	}
	kept := effects(next)
	return slices.ContainsFunc(effects(s), func(effect string) bool { return !slices.Contains(kept, effect) })
}
