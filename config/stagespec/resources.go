package stagespec

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
)

// A Declaration is one step's request for a file or directory.
type Declaration struct {
	Name  string // the absolute path
	IsDir bool
	// ID is derived from the path, the stage, the step's conditions, and anything that running a changed step would not
	// overwrite, such as a variable that it merges into a file.
	ID string
	// Content identifies the content, mode and owner of a file of K3s. It is empty for other files.
	Content string
}

func (s PlacedStep) declare(name string, details ...any) Declaration {
	name = path.Join("/", name)
	return Declaration{Name: name, ID: Digest(name, s.Phase, conditionsOf(s.Stage), details)}
}

func (s PlacedStep) file(f schema.File) Declaration {
	d := s.declare(f.Path)
	if IsBelowAny(d.Name, K3sDirs) {
		d.Content = Digest(f)
	}
	return d
}

// Declarations returns the files and directories that a step writes, except by commands, git and unpack_images.
func (s PlacedStep) Declarations() (all []Declaration) {
	for _, dir := range s.Directories {
		d := s.declare(dir.Path, "directory")
		d.IsDir = true
		all = append(all, d)
	}
	for _, f := range s.Files {
		all = append(all, s.file(f))
	}
	for _, d := range s.Downloads {
		all = append(all, s.declare(d.Path, d.URL)) // yip would resume the file of another URL
	}
	if len(s.Dns.Nameservers) > 0 {
		all = append(all, s.declare(cmp.Or(s.Dns.Path, "/etc/resolv.conf")))
	}
	for key := range s.Environment {
		all = append(all, s.declare(cmp.Or(s.EnvironmentFile, "/etc/environment"), key))
	}
	for key := range s.TimeSyncd {
		all = append(all, s.declare("/etc/systemd/timesyncd.conf.d/10-yip.conf", key))
	}
	for _, o := range s.Systemctl.Overrides {
		dir := strings.TrimSuffix(o.Service, ".service") + ".service.d"
		name := strings.TrimSuffix(cmp.Or(o.Name, "override-yip"), ".conf") + ".conf"
		all = append(all, s.declare(path.Join("/etc/systemd/system", dir, name)))
	}
	return all
}

// systemctlPattern matches a command that changes the symlinks of units, with its verb and arguments.
var systemctlPattern = regexp.MustCompile(`\bsystemctl(?: +--?\S+)* +(enable|disable|mask|unmask) +([^;&|<>#\n]+)`)

// effects identifies everything that a step leaves on a running machine, except for what commands other than
// systemctl do.
func (s PlacedStep) effects() (all []string) {
	for _, d := range s.Declarations() {
		all = append(all, d.ID)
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
	for verb, names := range map[string][]string{
		"load": s.Modules, "start": s.Systemctl.Start, "enable": s.Systemctl.Enable, "disable": s.Systemctl.Disable,
		"mask": s.Systemctl.Mask, "run": systemctlPattern.FindAllString(strings.Join(s.Commands, "\n"), -1),
	} {
		for _, name := range names {
			add(verb, name)
		}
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
