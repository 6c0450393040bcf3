package api

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// CheckName identifies one of the checks whose recent success makes a site healthy. Scripts and alerts select on it, so
// record changes in docs/CHANGELOG.md.
type CheckName string

// The checks. docs/explanation/health.md says what each one does.
const (
	CheckNodes       CheckName = "nodes"
	CheckDisks       CheckName = "disks"
	CheckHardware    CheckName = "hardware"
	CheckLedger      CheckName = "ledger"
	CheckKubernetes  CheckName = "kubernetes"
	CheckAddons      CheckName = "add-ons"
	CheckPodNetwork  CheckName = "pod-network"
	CheckApplication CheckName = "application"
	CheckVIP         CheckName = "virtual-ip"
	CheckBackup      CheckName = "backup"
	CheckRevision    CheckName = "revision"
	CheckRedundancy  CheckName = "redundancy"
	CheckCustom      CheckName = "custom"
)

// CheckNames lists all checks. A check comes after those that it depends on.
var CheckNames = []CheckName{
	CheckNodes, CheckDisks, CheckHardware, CheckLedger, CheckKubernetes, CheckAddons, CheckPodNetwork,
	CheckApplication, CheckVIP, CheckBackup, CheckRevision, CheckRedundancy, CheckCustom,
}

// CheckState is the result of a check.
type CheckState string

// The states of a check.
const (
	// CheckPassing means that the check has recently succeeded on every online node that runs it.
	CheckPassing CheckState = "passing"
	// CheckNotApplicable means that the site is not configured to have what the check tests.
	CheckNotApplicable CheckState = "n/a"
	// CheckInterrupted means that the check stopped passing during a planned restart or a trial, a short time ago.
	CheckInterrupted CheckState = "interrupted"
	// CheckUnknown means that there is no recent result.
	CheckUnknown CheckState = "unknown"
	// CheckFailing means that the check has failed repeatedly, or hangs.
	CheckFailing CheckState = "failing"
)

// CheckStates lists all states.
var CheckStates = []CheckState{CheckPassing, CheckNotApplicable, CheckInterrupted, CheckUnknown, CheckFailing}

// IsOK reports whether a site can be healthy with a check in this state.
func (s CheckState) IsOK() bool { return s == CheckPassing || s == CheckNotApplicable }

// Check is the result of one check for the whole site.
type Check struct {
	Name  CheckName  `json:"name"`
	State CheckState `json:"state"`
	// Subjects names the nodes, or for the application the workloads, that do not pass. It has at most [MaxSubjects]
	// entries, and is empty if the check fails for the site as a whole.
	Subjects []string `json:"subjects,omitempty"`
	// Causes explain a state that is not OK. Unlike in [Status.Conditions], one about the responding node names it.
	Causes condition.Reports `json:"causes,omitempty"`
}

// Limits on a [Health].
const (
	MaxSubjects  = 16
	MaxCauses    = 8 // of one check
	MaxWorkloads = 64
)

// Workload is a Deployment, StatefulSet or DaemonSet, or a resource of the application for which an operator runs pods.
type Workload struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// Ready and Wanted count pods. Wanted is what the release declares, unless the workload has an autoscaler.
	Ready  int `json:"ready"`
	Wanted int `json:"wanted"`
}

// Health is the evidence on which a site's verdict rests.
type Health struct {
	// Checks has an entry for each of [CheckNames], in that order. It is empty on a machine without a site.
	Checks []Check `json:"checks"`
	// Workloads is empty without a recent observation of the application.
	Workloads []Workload `json:"workloads,omitempty"`
	// Unavailable lists at most [MaxWorkloads] Deployments, StatefulSets and DaemonSets of any namespace that lack
	// available pods. They do not affect the verdict unless a check covers them.
	Unavailable []Workload `json:"unavailable_workloads,omitempty"`
	// LastBackup is when the application's backup last succeeded, by the site's clock. With several backups, it is the
	// earliest such time. It is zero if one has never succeeded, and without a recent observation.
	LastBackup time.Time `json:"last_backup,omitzero"`
}

// SiteVerdict says whether a site does its job.
type SiteVerdict string

// The verdicts on a site.
const (
	// SiteHealthy means that every check that applies has recently succeeded.
	SiteHealthy SiteVerdict = "healthy"
	// SiteUpdating means that a planned change interrupts a check. The site may not serve, but needs no attention yet.
	SiteUpdating SiteVerdict = "updating"
	// SiteDegraded means that a check fails, or has no recent result.
	SiteDegraded SiteVerdict = "degraded"
)

// SiteVerdicts lists all verdicts.
var SiteVerdicts = []SiteVerdict{SiteHealthy, SiteUpdating, SiteDegraded}

// Verdict returns the verdict that every command, page and metric shows.
func (h Health) Verdict() SiteVerdict {
	switch {
	case len(h.Failed()) > 0:
		return SiteDegraded
	case h.IsInterrupted():
		return SiteUpdating
	}
	return SiteHealthy
}

// Failed returns the checks that make the site degraded. A missing check, or a state that this version does not know, is
// not a success.
func (h Health) Failed() (failed []Check) {
	for _, c := range h.Checks { // a newer version may have further ones
		if !c.State.IsOK() && c.State != CheckInterrupted {
			failed = append(failed, c)
		}
	}
	for _, name := range CheckNames {
		if !slices.ContainsFunc(h.Checks, func(c Check) bool { return c.Name == name }) {
			failed = append(failed, h.Check(name))
		}
	}
	return failed
}

// Applicable returns the checks of what the site has. Text output omits the others.
func (h Health) Applicable() []Check {
	return slices.DeleteFunc(slices.Clone(h.Checks), func(c Check) bool { return c.State == CheckNotApplicable })
}

// Failures returns the baseline for a ring trial. It omits the revision check, which is about the change itself, and
// the backup check, which depends on a store outside the site. It also omits interrupted checks, which are
// expected to pass again.
func (h Health) Failures() roles.FailedChecks {
	failures := roles.FailedChecks{}
	for _, c := range h.Failed() {
		if c.Name != CheckRevision && c.Name != CheckBackup {
			failures[string(c.Name)] = c.Subjects
		}
	}
	return failures
}

// Regressions returns the sorted names of the checks that fail, for the site or for a subject, and did not before.
func (h Health) Regressions(before roles.FailedChecks) (names []string) {
	for name, subjects := range h.Failures() {
		known, hadFailed := before[name]
		isNew := func(subject string) bool { return !slices.Contains(known, subject) }
		hasSpread := len(known) > 0 && (len(subjects) == 0 || slices.ContainsFunc(subjects, isNew))
		if !hadFailed || hasSpread {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// IsInterrupted reports whether a planned change interrupts a check, whether or not others have failed.
func (h Health) IsInterrupted() bool {
	return slices.ContainsFunc(h.Checks, func(c Check) bool { return c.State == CheckInterrupted })
}

// MarshalJSON adds the verdict, for scripts. Decoding ignores it.
func (h Health) MarshalJSON() ([]byte, error) {
	type fields Health
	if h.Checks == nil {
		h.Checks = []Check{}
	}
	return json.Marshal(struct {
		Verdict SiteVerdict `json:"verdict"`
		fields
	}{h.Verdict(), fields(h)})
}

// Check returns the check with this name. Its state is [CheckUnknown] if there is none.
func (h Health) Check(name CheckName) Check {
	if i := slices.IndexFunc(h.Checks, func(c Check) bool { return c.Name == name }); i >= 0 {
		return h.Checks[i]
	}
	return Check{Name: name, State: CheckUnknown}
}
