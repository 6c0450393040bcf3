package api

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// ConfigurationStep is where a machine is on its way to the site's configuration.
type ConfigurationStep string

// Steps of a machine.
const (
	ConfigurationApplied  ConfigurationStep = "applied"  // it has the site's configuration, and stays with it
	ConfigurationWaiting  ConfigurationStep = "waiting"  // for its turn, or for the first machine
	ConfigurationTesting  ConfigurationStep = "testing"  // it has taken the configuration, and judges it
	ConfigurationRejected ConfigurationStep = "rejected" // it went back, or did not begin
	ConfigurationLocal    ConfigurationStep = "local"    // a person changed it there: it stays until somebody resumes it
	ConfigurationOffline  ConfigurationStep = "off"      // it takes the configuration when it is back
)

// ConfigurationState is how far the site is.
type ConfigurationState string

// States of the site's configuration.
const (
	ConfigurationNone        ConfigurationState = "none"        // nobody gave the site one: each machine has its own file
	ConfigurationProgressing ConfigurationState = "progressing" // one machine after another takes it
	ConfigurationHalted      ConfigurationState = "halted"      // a machine went back, and no other one tries it
	ConfigurationDone        ConfigurationState = "done"        // every machine that lives has it, or says why not
)

// Configuration says which configuration the site has, without its text.
type Configuration struct {
	State ConfigurationState `json:"state"`
	// Conditions explain why it has halted.
	Conditions condition.Reports `json:"conditions,omitempty"`
	// Revision is the one that the machines take. Before is what `config undo` goes back to; nil if there is none.
	Revision *roles.Revision        `json:"revision,omitempty"`
	Previous *roles.Revision        `json:"previous,omitempty"`
	Machines []ConfigurationMachine `json:"machines"`
}

// ConfigurationMachine is one machine on its way.
type ConfigurationMachine struct {
	Hostname string            `json:"hostname"`
	ID       string            `json:"id"`
	Role     roles.Role        `json:"role,omitempty"`
	Step     ConfigurationStep `json:"step"`
	// RestartScope is what has to start anew on it: "", "agent", "k3s" or "machine". A plan says it beforehand.
	RestartScope string `json:"restart_scope,omitempty"`
	// Conditions explain what the node waits for, or why it does not apply the configuration.
	Conditions condition.Reports `json:"conditions,omitempty"`
	// Current is the ID of the text that it has, and Rejected that of the last one that it did not stay with.
	Current  string `json:"current,omitempty"`
	Rejected string `json:"rejected,omitempty"`
}

// ConfigurationText is the site's part of the configuration, as a person gave it, without what belongs to one machine.
type ConfigurationText struct {
	// Text is only the worker part if a worker answers.
	Text string `json:"text"`
	// ID is that of its revision; "" while the site has none, and this is the file of the machine that was asked.
	ID string `json:"id,omitempty"`
	// Local is what the machine that was asked has in its place. It may have the name and the role of that machine.
	Local string `json:"local,omitempty"`
	// LastGood is the worker part of the last text that all machines have taken and stayed with: new machines get that.
	// "" before there is one.
	LastGood string `json:"last_good,omitempty"`
}

// What can be asked of a site's configuration, or of one machine's.
const (
	ConfigurationApply  = "apply"
	ConfigurationUndo   = "undo"
	ConfigurationResume = "resume" // this machine follows its site again
)

// ConfigurationRequest asks for another configuration.
type ConfigurationRequest struct {
	Action string `json:"action"`
	// Local means the machine that is asked alone, and not its site.
	Local bool   `json:"local,omitempty"`
	Text  string `json:"text,omitempty"`
	// Signature is what `cosign sign-blob` made of the text; machines with a cosign-key take no text without.
	Signature string `json:"signature,omitempty"`
	// WorkerSignature is the signature of what `muster config worker-part` prints. A signed text with settings that
	// only masters may read needs it, because workers never see the text that Signature covers.
	WorkerSignature string `json:"worker_signature,omitempty"`
	// Canary is the name or ID of the machine that tries it before all others.
	Canary string `json:"canary,omitempty"`
	// DryRun changes nothing, and says what would change.
	DryRun bool `json:"dry_run,omitempty"`
	// ExpectedID is the ID of the revision that was shown to whoever confirmed this one: it is refused if there is another one
	// since. nil does not ask.
	ExpectedID *string `json:"expected_id,omitempty"`
}

// ConfigurationPlan is what comes of a request.
type ConfigurationPlan struct {
	// ID is that of the new revision, "" for a dry run and where nothing changes.
	ID string `json:"id,omitempty"`
	// Diff is the text before beside the new one, as `diff -u` shows it, without secrets that Muster knows.
	Diff string `json:"diff,omitempty"`
	// Changes are the keys that differ, and what each needs.
	Changes []ConfigurationChange `json:"changes,omitempty"`
	// IgnoredKeys are the keys in the text that belong to one machine: each keeps its own.
	IgnoredKeys []string               `json:"ignored_keys,omitempty"`
	Warnings    []string               `json:"warnings,omitempty"`
	Machines    []ConfigurationMachine `json:"machines"`
}

// ConfigurationChange is a key whose value differs.
type ConfigurationChange struct {
	Key  string `json:"key"`
	Text string `json:"text"` // what differs, without secrets
	// RestartScope is what has to start anew on machines that the key concerns: "", "agent", "k3s" or "machine".
	RestartScope string `json:"restart_scope,omitempty"`
}

// ID is that of the revision that the machines take, "" for none.
func (c Configuration) ID() string {
	if c.Revision == nil {
		return ""
	}
	return c.Revision.ID()
}

// IsFinished tells whether nothing moves any more, but for what only a person can move.
func (c Configuration) IsFinished() bool {
	return c.State == ConfigurationDone || c.State == ConfigurationHalted
}

// Effects says in sentences what comes of a plan on the machines. Who restarts most comes first.
func (p ConfigurationPlan) Effects() (all []string) {
	for _, needs := range []string{"machine", "k3s", "agent", ""} {
		var names []string
		for _, m := range p.Machines {
			if m.RestartScope == needs && !m.IsExcluded() {
				names = append(names, cmp.Or(m.Hostname, m.ID))
			}
		}
		if len(names) > 0 {
			all = append(all, joinNamesTruncated(names)+": "+cmp.Or(restartDescriptions[needs], "nothing restarts"))
		}
	}
	for _, m := range p.Machines {
		if m.IsExcluded() {
			all = append(all, m.Describe())
		}
	}
	return all
}

// Notes are sentences about a text: what of it does not count for a site, and what may surprise its author.
func (p ConfigurationPlan) Notes() (all []string) {
	if len(p.IgnoredKeys) > 0 {
		all = append(all, "each machine keeps its own "+roles.JoinNames(p.IgnoredKeys))
	}
	for _, warning := range p.Warnings {
		all = append(all, "warning: "+warning)
	}
	return all
}

// maxNames is how many machines a sentence names.
const maxNames = 12

func joinNamesTruncated(names []string) string {
	if more := len(names) - maxNames; more > 0 {
		names = append(slices.Clone(names[:maxNames]), fmt.Sprintf("%d more", more))
	}
	return roles.JoinNames(names)
}

// restartDescriptions says what a machine needs for a configuration.
var restartDescriptions = map[string]string{
	"machine": "the machine restarts", "k3s": "K3s restarts", "agent": "only Muster's agent restarts",
}

// DescribeRestart says what has to restart on the machine, "" for nothing.
func (m ConfigurationMachine) DescribeRestart() string { return restartDescriptions[m.RestartScope] }

// IsExcluded tells whether nobody waits for the machine: it has no part in what the site does now.
func (m ConfigurationMachine) IsExcluded() bool {
	return m.Step == ConfigurationLocal || m.Step == ConfigurationOffline || m.Step == ConfigurationRejected
}

// Describe is where a machine is, in a sentence.
func (m ConfigurationMachine) Describe() string {
	text := cmp.Or(m.Hostname, m.ID) + ": " + map[ConfigurationStep]string{
		ConfigurationApplied: "has it", ConfigurationWaiting: "waits", ConfigurationTesting: "tries it",
		ConfigurationRejected: "does not take it", ConfigurationLocal: "stays as it is", ConfigurationOffline: "is off or cut off",
	}[m.Step]
	return WithConditions(text, m.Conditions)
}

// DescribeRevision is how people call a revision.
func DescribeRevision(r roles.Revision) string {
	return fmt.Sprintf("configuration %d, from %s, %s",
		r.Number, cmp.Or(r.Author, "nobody known"), r.CreatedAt.Local().Format(time.DateTime))
}

// WriteConfiguration writes what `muster config status` shows a person.
func WriteConfiguration(w io.Writer, c Configuration) error {
	var b printer
	if c.Revision == nil {
		b.line("this site has no configuration of its own yet, and each machine keeps its file: `muster config apply FILE` gives it one")
	} else {
		b.line("%s: %s", DescribeRevision(*c.Revision), WithConditions(string(c.State), c.Conditions))
		if c.Previous != nil {
			b.line("`muster config undo` goes back to %s", DescribeRevision(*c.Previous))
		}
	}
	differs := func(m ConfigurationMachine) bool { return m.Step != ConfigurationApplied }
	if c.Revision == nil && !slices.ContainsFunc(c.Machines, differs) {
		return b.flush(w)
	}
	b.line("")
	header := []string{"NODE", "ROLE", "STEP", "RESTARTS", "REASON"}
	if err := WriteTable(&b, header, c.Machines, func(m ConfigurationMachine) []string {
		return []string{cmp.Or(m.Hostname, m.ID), string(m.Role), string(m.Step), m.RestartScope, m.Conditions.Paragraph()}
	}); err != nil {
		return err
	}
	return b.flush(w)
}

// WriteConfigurationPlan writes what `muster config apply --dry-run` shows a person.
func WriteConfigurationPlan(w io.Writer, p ConfigurationPlan) error {
	var b printer
	if p.Diff != "" {
		b.line("%s\n", strings.TrimRight(p.Diff, "\n"))
	}
	for _, c := range p.Changes {
		b.line("%s: %s", c.Key, c.Text)
	}
	notes := p.Notes()
	for _, note := range notes {
		b.line("%s", note)
	}
	if len(p.Changes)+len(notes) > 0 {
		b.line("")
	}
	for _, effect := range p.Effects() {
		b.line("%s", effect)
	}
	return b.flush(w)
}
