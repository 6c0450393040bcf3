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
	"github.com/muster-edge/muster/roles/rollout"
)

// ConfigurationStep is a node's progress in applying the site's configuration.
type ConfigurationStep string

// Configuration steps.
const (
	ConfigurationApplied  ConfigurationStep = "applied"     // applied and kept
	ConfigurationPartial  ConfigurationStep = "partial"     // kept, but a part of it is not in effect on the node
	ConfigurationWaiting  ConfigurationStep = "waiting"     // for its restart lease, or for the canary
	ConfigurationTesting  ConfigurationStep = "testing"     // applied, health check pending
	ConfigurationRejected ConfigurationStep = "rejected"    // rolled back, or refused
	ConfigurationOffline  ConfigurationStep = "unreachable" // applies it when the node returns
)

// ConfigurationState is the site's progress in applying its configuration.
type ConfigurationState string

// States of the site's configuration.
const (
	ConfigurationNone        ConfigurationState = "none"        // each node uses its own file
	ConfigurationProgressing ConfigurationState = "progressing" // nodes apply it one at a time
	ConfigurationDeferred    ConfigurationState = "deferred"    // until the maintenance window opens, or the pause ends
	ConfigurationHalted      ConfigurationState = "halted"      // a node or the application rolled back from it
	ConfigurationDone        ConfigurationState = "done"        // every online node has applied it, or reports a reason
)

// Configuration is the status of the site's configuration. It does not include the text.
type Configuration struct {
	// State covers the release too.
	State ConfigurationState `json:"state"`
	// Conditions explain why it has halted or is deferred, or what the release or the application's values wait for.
	Conditions condition.Reports `json:"conditions,omitempty"`
	// Revision is the revision that nodes apply. Previous is the one that `config undo` restores, or nil.
	Revision *roles.Revision        `json:"revision,omitempty"`
	Previous *roles.Revision        `json:"previous,omitempty"`
	Machines []ConfigurationMachine `json:"machines"`
	// Release is upgrade.release, and ReleaseState how far the site is with it. Both are empty if there is none.
	Release      string               `json:"release,omitempty"`
	ReleaseState rollout.ReleaseState `json:"release_state,omitempty"`
	// Overrides are the entries in which the site differs from its file.
	Overrides []roles.Override `json:"overrides,omitempty"`
	// Drift describes what lasts at the site and is not in its configuration.
	Drift []string `json:"drift,omitempty"`
	// Fleet is zero unless `muster fleet apply` manages the site.
	Fleet roles.Fleet `json:"fleet,omitzero"`
}

// IsHandApplied reports whether the current revision is neither a fleet's nor the file that the site was installed with.
func (c Configuration) IsHandApplied() bool {
	return c.Revision != nil && c.Revision.Number > max(c.Fleet.Revision, 1)
}

// Source returns the state of the fleet directory that the current revision is from. It is zero for a revision that was
// applied by hand.
func (c Configuration) Source() roles.Source {
	if c.IsHandApplied() {
		return roles.Source{}
	}
	return c.Fleet.Source
}

// ConfigurationMachine is one node's progress.
type ConfigurationMachine struct {
	Hostname string            `json:"hostname"`
	ID       string            `json:"id"`
	Role     roles.Role        `json:"role,omitempty"`
	Step     ConfigurationStep `json:"step"`
	// RestartScope is what must restart on the node: "", "agent", "pods", "k3s" or "machine". In a plan it is a prediction.
	RestartScope string `json:"restart_scope,omitempty"`
	// Conditions explain what the node waits for, or why it does not apply the configuration.
	Conditions condition.Reports `json:"conditions,omitempty"`
	// Current is the ID of the node's configuration, and Rejected the ID of the last one that it rejected.
	Current  string `json:"current,omitempty"`
	Rejected string `json:"rejected,omitempty"`
}

// ConfigurationText is the site-wide configuration as the user supplied it, without per-node settings.
type ConfigurationText struct {
	// Text omits the master-only settings if the responding node is a worker.
	Text string `json:"text"`
	// ID is the revision's ID. It is empty if the site has no configuration; Text is then the responding node's file.
	ID string `json:"id,omitempty"`
	// Local is the responding node's file, without per-node settings.
	Local string `json:"local,omitempty"`
	// LastGood is the last configuration that all nodes applied successfully, without the master-only settings. New
	// machines receive it. It is empty until a configuration has been fully rolled out.
	LastGood string `json:"last_good,omitempty"`
	// Automatic holds the values that the site chose for keys that Text omits, by key.
	Automatic map[string]string `json:"automatic,omitempty"`
}

// Actions on the configuration of a site.
const (
	ConfigurationApply = "apply"
	ConfigurationUndo  = "undo"
)

// ConfigurationRequest requests a configuration change.
type ConfigurationRequest struct {
	Action string `json:"action"`
	Text   string `json:"text,omitempty"`
	// Canary is the name or ID of the node that applies the configuration first.
	Canary string `json:"canary,omitempty"`
	// Now releases every [Interruption] that waits for the maintenance window or the end of a pause.
	Now bool `json:"now,omitempty"`
	// Fleet marks a text from a fleet's directory, which ends the site's overrides. It is stored in the same transaction
	// as the new revision, and gets its number. In a dry run it may be empty.
	Fleet *roles.Fleet `json:"fleet,omitempty"`
	// Overwrite confirms [ConfigurationPlan.Overwrites]. Without it, such a request from a fleet is refused.
	Overwrite bool `json:"overwrite,omitempty"`
	// DryRun returns the plan without applying it.
	DryRun bool `json:"dry_run,omitempty"`
	// ExpectedID is the ID of the revision that the user saw when confirming. The request is refused if the revision
	// has changed since. nil skips the check.
	ExpectedID *string `json:"expected_id,omitempty"`
}

// ConfigurationPlan is the result of a [ConfigurationRequest].
type ConfigurationPlan struct {
	// ID is the new revision's ID. It is empty for a dry run and if nothing changes.
	ID string `json:"id,omitempty"`
	// Diff is a unified diff of the old and the new text, with known secrets redacted.
	Diff string `json:"diff,omitempty"`
	// Repeats is set if the site already has this text as its configuration, whatever [Configuration.State] is. Applying
	// it then changes nothing, except that it retries a halted configuration or release, or ends a deferral with Now.
	Repeats bool `json:"repeats,omitempty"`
	// Interruptions say what restarts, and when.
	Interruptions Interruptions `json:"interruptions,omitempty"`
	// Changes are the keys that differ, each with the restart that it requires.
	Changes []ConfigurationChange `json:"changes,omitempty"`
	// Ignored repeats those warnings that name something in the text that will not be in effect.
	Ignored []string `json:"ignored,omitempty"`
	// Overrides are the entries in which the site will differ from the text.
	Overrides []roles.Override `json:"overrides,omitempty"`
	// Overwrites are those of [Configuration.Overrides] that the text replaces with another value.
	Overwrites []roles.Override `json:"overwrites,omitempty"`
	// IgnoredKeys are the per-node keys in the text. Each node keeps its own values for them.
	IgnoredKeys []string               `json:"ignored_keys,omitempty"`
	Warnings    []string               `json:"warnings,omitempty"`
	Machines    []ConfigurationMachine `json:"machines"`
}

// ConfigurationChange is a key whose value differs.
type ConfigurationChange struct {
	Key  string `json:"key"`
	Text string `json:"text"` // the difference, with secrets redacted
	// RestartScope is what must restart on the affected nodes: "", "agent", "pods", "k3s" or "machine".
	RestartScope string `json:"restart_scope,omitempty"`
}

// ID returns the ID of the current revision, or "" if there is none.
func (c Configuration) ID() string {
	if c.Revision == nil {
		return ""
	}
	return c.Revision.ID()
}

// IsFinished reports whether the change is done, or makes no progress until a user intervenes or the window opens.
func (c Configuration) IsFinished() bool {
	return c.State == ConfigurationDone || c.State == ConfigurationHalted || c.State == ConfigurationDeferred
}

// IsNoOp reports whether a request to apply the plan's text leaves a site in this state as it is.
func (p ConfigurationPlan) IsNoOp(state ConfigurationState, now bool) bool {
	isHurried := now && (state == ConfigurationDeferred || state == ConfigurationProgressing)
	return p.Repeats && state != ConfigurationHalted && !isHurried
}

// Effects describes the plan's effect on the nodes, starting with the most disruptive restart.
func (p ConfigurationPlan) Effects() (all []string) {
	for _, needs := range []string{"machine", "k3s", "pods", "agent", ""} {
		var names []string
		for _, m := range p.Machines {
			if m.RestartScope == needs && !m.IsExcluded() {
				names = append(names, cmp.Or(m.Hostname, m.ID))
			}
		}
		if mayRestartLater := needs == "" && len(p.Interruptions) > 0; len(names) > 0 && !mayRestartLater {
			all = append(all, joinNamesTruncated(names)+": "+cmp.Or(restartDescriptions[needs], "no restart needed"))
		}
	}
	for _, m := range p.Machines {
		if m.IsExcluded() {
			all = append(all, m.Describe())
		} else if len(m.Conditions) > 0 {
			all = append(all, cmp.Or(m.Hostname, m.ID)+": "+m.Conditions.Paragraph())
		}
	}
	return append(all, p.Interruptions.Describe()...)
}

// CheckEffect returns an error if a node will store the configuration but ignore one of its changes. A script must not
// take that for success, because the change may be the removal of an SSH key.
func (p ConfigurationPlan) CheckEffect() error {
	var names []string
	var cause condition.Reports
	isIgnored := func(r condition.Report) bool { return r.Code == condition.ConfigNeedsOSImage }
	for _, m := range p.Machines {
		if slices.ContainsFunc(m.Conditions, isIgnored) {
			names, cause = append(names, cmp.Or(m.Hostname, m.ID)), m.Conditions
		}
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("the configuration is stored, but is not fully in effect on %s. %s",
		joinNamesTruncated(names), cause.Paragraph())
}

// Notes returns messages about the text: ignored keys, overrides and warnings.
func (p ConfigurationPlan) Notes() (all []string) {
	if len(p.IgnoredKeys) > 0 {
		all = append(all, "per-node settings are ignored: "+roles.JoinNames(p.IgnoredKeys))
	}
	for _, o := range p.Overrides {
		all = append(all, describeOverride(o))
	}
	for _, o := range p.Overwrites {
		all = append(all, "warning: the file has changed, so it replaces the override of "+o.String())
	}
	for _, warning := range p.Warnings {
		all = append(all, "warning: "+warning)
	}
	return all
}

func describeOverride(o roles.Override) string {
	return fmt.Sprintf("The site differs from the file in %s. %s", o, o.Advice)
}

// maxNames is the maximum number of nodes that a message lists.
const maxNames = 12

func joinNamesTruncated(names []string) string {
	if more := len(names) - maxNames; more > 0 {
		names = append(slices.Clone(names[:maxNames]), fmt.Sprintf("%d more", more))
	}
	return roles.JoinNames(names)
}

// restartDescriptions describes each restart scope.
var restartDescriptions = map[string]string{
	"machine": "the node reboots", "k3s": "K3s restarts", "agent": "only the Muster agent restarts",
	"pods": "the Muster agent restarts, and K3s applies the manifests",
}

// DescribeRestart describes the restart that the node requires. It returns "" if there is none.
func (m ConfigurationMachine) DescribeRestart() string { return restartDescriptions[m.RestartScope] }

// IsExcluded reports whether the current change proceeds without the node.
func (m ConfigurationMachine) IsExcluded() bool {
	return m.Step == ConfigurationOffline || m.Step == ConfigurationRejected
}

// Describe returns the node's name, step and conditions.
func (m ConfigurationMachine) Describe() string {
	text := cmp.Or(m.Hostname, m.ID) + ": " + string(m.Step)
	return WithConditions(text, m.Conditions)
}

// DescribeRevision returns a revision's number, author and time for display.
func DescribeRevision(r roles.Revision) string {
	return fmt.Sprintf("revision %d (%s, %s)",
		r.Number, cmp.Or(r.Author, "unknown author"), r.CreatedAt.Local().Format(time.DateTime))
}

// DescribeSource returns a source's commit, and who applied it when, for display.
func DescribeSource(s roles.Source) string {
	what := fmt.Sprintf("commit %.12s", s.Commit)
	if s.IsUncommitted {
		what = "uncommitted files"
	}
	return fmt.Sprintf("%s (applied by %.64s, %s)", what, s.Author, s.At.Local().Format(time.DateTime))
}

// WriteConfiguration writes the output of `muster config status`.
func WriteConfiguration(w io.Writer, c Configuration) error {
	var b printer
	if c.Revision == nil {
		b.line("Each node uses the file that it was installed with. Run `muster config apply FILE` to replace it on every node.")
	} else {
		b.line("Configuration %s: %s", DescribeRevision(*c.Revision), WithConditions(string(c.State), c.Conditions))
		if c.Previous != nil {
			b.line("`muster config undo` rolls back to %s.", DescribeRevision(*c.Previous))
		}
	}
	if source := c.Source(); source.Commit != "" {
		b.line("It is from %s.", DescribeSource(source))
	}
	if c.Release != "" {
		b.line("Release %s: %s", c.Release, c.ReleaseState)
	}
	for _, o := range c.Overrides {
		b.line("%s", describeOverride(o))
	}
	for _, drift := range c.Drift {
		b.line("Drift: %s", drift)
	}
	differs := func(m ConfigurationMachine) bool { return m.Step != ConfigurationApplied }
	if c.Revision == nil && !slices.ContainsFunc(c.Machines, differs) {
		return b.flush(w)
	}
	b.line("")
	header := []string{"NODE", "ROLE", "STEP", "RESTARTS", "REASON"}
	if err := WriteTable(&b, header, c.Machines, func(m ConfigurationMachine) []string {
		return []string{cmp.Or(m.Hostname, m.ID), m.Role.Label(), string(m.Step), m.RestartScope, m.Conditions.Paragraph()}
	}); err != nil {
		return err
	}
	return b.flush(w)
}

// WriteConfigurationPlan writes the output of `muster config apply --dry-run`.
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
