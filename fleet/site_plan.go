package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/fleet/rings"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Status is how far a site is from the directory.
type Status string

// The statuses of a site.
const (
	StatusInvalid     Status = "invalid"     // it refuses its configuration
	StatusNewer       Status = "newer"       // it has seen a commit that the checkout lacks
	StatusFailed      Status = "failed"      // it has rolled back, or has vanished during its change
	StatusWorse       Status = "worse"       // a check has failed since its last change, and did not before
	StatusEdited      Status = "edited"      // its files would overwrite a change that was made by hand
	StatusBehind      Status = "behind"      // it needs an intermediate release first
	StatusDiffers     Status = "differs"     // it does not have the configuration
	StatusWaiting     Status = "waiting"     // it gets the configuration once other sites have tested it
	StatusProgressing Status = "progressing" // it is applying the configuration or the release
	StatusDeferred    Status = "deferred"    // it continues in its window, or after its pause
	StatusPartial     Status = "partial"     // it has the configuration, but not all of it is in effect
	StatusUnreached   Status = "unreached"   // it is offline, is not accepted, or could not be asked
	StatusSkipped     Status = "skipped"
	StatusDone        Status = "done"
)

// Statuses lists all statuses, the most urgent first.
var Statuses = []Status{
	StatusInvalid, StatusNewer, StatusFailed, StatusWorse, StatusEdited, StatusBehind, StatusDiffers, StatusWaiting,
	StatusProgressing, StatusDeferred, StatusPartial, StatusUnreached, StatusSkipped, StatusDone,
}

// maxNotes limits the lines of a site's own preview.
const maxNotes = 100

// pathRingWait changes nothing at a site, so no ring tests it.
const pathRingWait = "upgrade.ring_wait"

// SitePlan is an element of the output of `muster fleet apply -o json`.
type SitePlan struct {
	Name   string `json:"site"`
	Ring   string `json:"ring,omitempty"`
	Status Status `json:"status"`
	Reason string `json:"reason,omitempty"`
	// Changed is set if this run has given the site a new revision.
	Changed bool `json:"changed,omitempty"`
	Description
	// NewPins are the machines that get secrets, and that no confirmation on this computer has named before.
	NewPins []string `json:"new_pins,omitempty"`
	// Drift is what lasts at the site and is not in its configuration.
	Drift []string `json:"drift,omitempty"`

	// desired is as stored until the plan is confirmed. source is what the site's text came from, or zero.
	desired, source       Desired
	values                map[string]string // as stored
	isSelected, isSkipped bool
	hasNewToken           bool // it was rotated without the directory
	savedRecoveryKeys     bool

	// absence is why the site is unreached. The next three fields are its last answers.
	absence error
	current api.Configuration
	summary api.Summary
	users   []api.User
	// comparison is set if the site may need its text. An unreached site has only an estimate of the paths.
	comparison comparison

	step                               rings.Step
	wasSent, wasWatched, waitsForTrial bool // in this run
	hasVanished, holdsOthers           bool
	// problem is why this run could not change the site.
	problem error
}

// comparison is the difference between one revision of a site and its files.
type comparison struct {
	isMade       bool
	revision     string // ID
	overrides    []roles.Override
	changedPaths map[string]bool
	// revokesKeys is set if signing keys leave the list, and none joins it.
	revokesKeys bool
	// plan or refusal is the result of a dry run, which only a selected site gets.
	plan    api.ConfigurationPlan
	refusal error
	// doubt replaces refusal if a stand-in may have caused it.
	doubt error
}

// read asks the site for its state. It sends nothing of the directory.
func (s *SitePlan) read(ctx context.Context, client *api.Client) error {
	current, err := getConfig(ctx, client)
	if err != nil {
		return err
	}
	access, err := call(ctx, client, api.GetUsers, nil)
	if err != nil {
		return err
	}
	s.current = current
	s.users = access.Users[:min(len(access.Users), relay.MaxCallers)]
	s.Drift = shortenAll(current.Drift)
	summary, err := call(ctx, client, api.GetSummary, nil)
	s.summary = bounded(summary)
	return err
}

// compare compares the site's text with its files. Until those are rendered, the site gets only stand-ins.
func (s *SitePlan) compare(ctx context.Context, client *api.Client, now bool) error {
	text, err := call(ctx, client, api.GetConfigText, nil)
	if err != nil {
		return err
	}
	if len(text.Text) > 2*api.MaxRequestSize {
		return errors.New("the site's configuration is too large")
	}
	has, _ := parseApplied(text.Text) // if it is malformed, every value is new
	desired := s.desired
	if desired.Text == "" {
		if desired, err = desired.preview(s.source, has); err != nil {
			return err
		}
	}
	c := comparison{
		isMade: true, revision: s.current.ID(), overrides: s.current.Overrides,
		changedPaths: changedPaths(Desired{root: has}.Values(), desired.Values()),
		revokesKeys:  revokesSigningKey(has, desired.root) && !revokesSigningKey(desired.root, has),
	}
	maps.Copy(c.changedPaths, overriddenPaths(c.overrides, desired))
	if hasSameUsers(s.users, desired.Users) { // withdrawAccess changes the users, but not the text
		delete(c.changedPaths, roles.OverrideUser)
	}
	if s.isSelected {
		req := api.ConfigurationRequest{
			Action: api.ConfigurationApply, Text: desired.Text, Now: now, Fleet: new(roles.Fleet), DryRun: true,
		}
		if c.plan, err = call(ctx, client, api.ChangeConfig, req); isRejection(err) {
			c.refusal = errors.New(withoutSecrets(err.Error(), desired.root))
		} else if err != nil {
			return err
		}
		for _, key := range c.plan.IgnoredKeys {
			delete(c.changedPaths, key)
			c.plan.Ignored = append(c.plan.Ignored, key+" is a setting of one node")
		}
	}
	if countCiphertext(desired.root) > 0 {
		c.doubt = c.refusal
		c.refusal = nil
		c.plan.Repeats = false
	}
	s.comparison = c
	if s.isSelected && !c.plan.Repeats {
		s.Description = describe(text.Text, desired, c.plan)
	}
	return nil
}

func changedPaths(before, after map[string]string) map[string]bool {
	paths := map[string]bool{}
	for _, path := range keysOf(before, after) {
		if before[path] != after[path] && path != pathRingWait {
			paths[path] = true
		}
	}
	return paths
}

// overriddenPaths returns the paths at which a site may differ from its files although its text does not.
func overriddenPaths(overrides []roles.Override, desired Desired) map[string]bool {
	paths := map[string]bool{}
	for _, key := range []string{roles.OverrideRelease, roles.OverrideValues, roles.OverrideUser} {
		if !slices.ContainsFunc(overrides, func(o roles.Override) bool { return o.Key == key }) {
			continue
		}
		paths[key] = true
		for path := range desired.Values() {
			if strings.HasPrefix(path, key+".") {
				paths[path] = true
			}
		}
	}
	return paths
}

func hasSameUsers(current, desired []api.User) bool {
	isUnlisted := func(u api.User) bool {
		u.AddedBy = ""
		return !slices.Contains(desired, u)
	}
	return len(current) == len(desired) && !slices.ContainsFunc(current, isUnlisted)
}

func shortenAll(texts []string) (short []string) {
	for _, text := range texts[:min(len(texts), maxNotes)] {
		short = append(short, Shorten(text))
	}
	return short
}

// isAcceptable reports whether the site's text was compared with its files, and it has not refused them.
func (s *SitePlan) isAcceptable() bool {
	return s.takesPart() && s.comparison.isMade && s.comparison.refusal == nil
}

// awaitsSecrets reports whether the site gets secrets once the plan is confirmed.
func (s *SitePlan) awaitsSecrets() bool {
	return s.isAcceptable() && countCiphertext(s.desired.root) > 0
}

func (s *SitePlan) isEdited() bool { return s.current.IsHandApplied() || len(s.current.Overrides) > 0 }

func (s *SitePlan) differs() bool {
	return s.isEdited() || s.current.Source().Digest != s.desired.Digest
}

// isCompared reports whether the comparison is of the revision that the site has now.
func (s *SitePlan) isCompared() bool {
	isNew := func(o roles.Override) bool { return !slices.Contains(s.comparison.overrides, o) }
	return s.comparison.isMade && s.comparison.revision == s.current.ID() && !slices.ContainsFunc(s.current.Overrides, isNew)
}

// isOnTrial reports whether the site runs its change, and has yet to complete its ring's wait.
func (s *SitePlan) isOnTrial() bool {
	return s.state() == rings.InEffect && s.current.Fleet.Trial.IsRunning()
}

// regressions returns the checks that fail now, and did not before the site's last change.
func (s *SitePlan) regressions() []string {
	return s.summary.Health.Regressions(s.current.Fleet.Trial.Observation.Baseline)
}

// ringWait returns upgrade.ring_wait.
func (s *SitePlan) ringWait() time.Duration {
	value := s.desired.root.Get("upgrade").Get("ring_wait")
	switch {
	case value.IsBlank():
		return rollout.DefaultRingWait
	case value.IsCiphertext(): // the site does not differ, so its files were not decrypted
		return s.current.Fleet.Trial.Wait
	}
	wait, _ := time.ParseDuration(value.Text) // the only other valid value is "off"
	return wait
}

// state returns what a site that responds is doing with the configuration that it has.
func (s *SitePlan) state() rings.State {
	c := s.current
	runsAllOfIt := func(m api.ConfigurationMachine) bool { return m.Step != api.ConfigurationPartial }
	switch {
	case s.isEdited():
		return rings.Edited
	case c.Conditions.Has(condition.ReleaseTooFarAhead): // it has never tried the release
		return rings.Partial
	case c.State == api.ConfigurationHalted:
		return rings.Halted
	case c.State == api.ConfigurationDeferred:
		return rings.Deferred
	case !c.IsFinished() && c.State != api.ConfigurationNone, s.summary.Health.IsInterrupted():
		return rings.Applying
	case len(c.Machines) > 0 && !slices.ContainsFunc(c.Machines, runsAllOfIt):
		return rings.Partial
	}
	return rings.InEffect
}

// progress returns the status of a site that has its files.
func (s *SitePlan) progress() (_ Status, reason string) {
	trial := s.current.Fleet.Trial
	state := s.state()
	switch missing := notInEffect(s.current, s.desired, s.users); {
	case s.current.Conditions.Has(condition.ReleaseTooFarAhead):
		return StatusBehind, s.current.Conditions.Paragraph()
	case state == rings.Halted:
		return StatusFailed, withoutRemedies(s.current.Conditions)
	case state == rings.Applying:
		return StatusProgressing, s.current.Conditions.Paragraph()
	case state == rings.Deferred:
		return StatusDeferred, s.current.Conditions.Paragraph()
	case len(s.regressions()) > 0:
		return StatusWorse, fmt.Sprintf("These checks are worse than before its last change: %s. %s",
			strings.Join(s.regressions(), ", "), withoutRemedies(s.summary.Conditions[:min(len(s.summary.Conditions), 1)]))
	case trial.HasFailed() && s.holdsOthers:
		return StatusWorse, fmt.Sprintf("These checks failed %s into its wait, and pass again: %s.",
			duration.HumanDuration(trial.Observation.Elapsed), strings.Join(trial.Observation.Regressions, ", "))
	case missing != "":
		return StatusPartial, missing
	}
	return StatusDone, ""
}

// notInEffect describes what a site has stored of its files, but does not run. It returns "" if there is nothing.
func notInEffect(c api.Configuration, desired Desired, users []api.User) string {
	all := slices.Clone(c.Fleet.Ignored)
	for _, m := range c.Machines {
		if m.Step != api.ConfigurationApplied {
			all = append(all, m.Describe())
		}
	}
	for _, u := range desired.Users {
		if !hasUser(users, u.ID) {
			all = append(all, u.Name+" was removed there; delete the line, or run `muster user add`")
		}
	}
	if len(all) == 0 {
		return ""
	}
	return "Not in effect: " + strings.Join(all, "; ")
}

// withoutRemedies returns the messages of conditions. Their remedies are commands for one site, which a fleet would
// then show as edits.
func withoutRemedies(reports condition.Reports) string {
	reports = slices.Clone(reports)
	for i := range reports {
		reports[i].Remedy = condition.Remedy{}
	}
	return reports.Paragraph()
}
