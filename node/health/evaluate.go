package health

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/roles"
)

const (
	// settleTime is how long pods and probes get to recover after a planned change has ended.
	settleTime = 2 * time.Minute
	// maxInterruption is the longest time for which planned changes explain one failure.
	maxInterruption = 15 * time.Minute
	// maxSiteOutage is how long they explain that the site does not serve, once no node is offline for its restart.
	maxSiteOutage = 90 * time.Second
)

// Input is the site as one node sees it.
type Input struct {
	Now   time.Time
	Self  roles.NodeID
	Nodes []Node
	Names condition.Names
	// Decided has the site's results that follow from the ledger and gossip. They replace the coordinator's.
	Decided Results
	// Restarting has the nodes that hold a restart lease.
	Restarting []roles.NodeID
	// IsChanging is set during the trial or rollback of an application.
	IsChanging bool
}

// Node is a member of the site.
type Node struct {
	ID       roles.NodeID
	IsMaster bool
	// Absence is why the node is not present, or zero if it is.
	Absence condition.Condition
	// Report is nil if there is no recent one.
	Report *Report
}

// Evaluation is the health of the site, and what the nodes' probes and trials need to know.
type Evaluation struct {
	Health api.Health `json:"health"`
	// Passing and Failing count the nodes by their own result of each check.
	Passing map[api.CheckName]int `json:"passing,omitempty"`
	Failing map[api.CheckName]int `json:"failing,omitempty"`
	Ports   []netprobe.Port       `json:"ports,omitempty"`
	// Requests are the declared ones, which a worker may not list itself.
	Requests []netprobe.Port `json:"requests,omitempty"`
}

// siteChecks have one result for the site. All checks but siteOnlyChecks have one from each node.
var (
	siteChecks = []api.CheckName{
		api.CheckAddons, api.CheckApplication, api.CheckBackup, api.CheckRevision, api.CheckRedundancy,
	}
	siteOnlyChecks = []api.CheckName{api.CheckAddons, api.CheckBackup, api.CheckRevision}
)

// unaffectedChecks do not fail because of a restart or a trial, although their results may be missing.
var unaffectedChecks = []api.CheckName{api.CheckDisks, api.CheckHardware, api.CheckBackup, api.CheckRevision}

// servingChecks show that the site does not serve if they fail on its masters, which send the application's requests.
var servingChecks = []api.CheckName{api.CheckKubernetes, api.CheckPodNetwork, api.CheckApplication}

// precedence orders the states. A check has the last one that any of its results has.
var precedence = []api.CheckState{
	api.CheckNotApplicable, api.CheckPassing, api.CheckInterrupted, api.CheckUnknown, api.CheckFailing,
}

// Evaluator combines the nodes' reports. It has no I/O and no clock. The zero value has seen nothing.
type Evaluator struct {
	restarts   map[roles.NodeID]time.Time // when a node was last restarting, for settleTime
	lastChange time.Time                  // when any node was, or Input.IsChanging was set
	lastBoot   time.Time                  // when a restarting node was last offline, or this one started
	outages    map[source]outage
	// downSince is when each of servingChecks began to show that the site does not serve.
	downSince map[api.CheckName]time.Time
}

// source identifies a result. node is empty for the site's.
type source struct {
	check api.CheckName
	node  roles.NodeID
}

// outage is a period in which a result has not been OK.
type outage struct {
	since     time.Time
	isPlanned bool // it began during a planned change
}

type finding struct {
	source
	Result
}

// Evaluate returns the health of the site.
func (e *Evaluator) Evaluate(in Input) Evaluation {
	e.recordChanges(in)
	application := in.siteReport(api.CheckApplication).Application
	out := Evaluation{
		Health: api.Health{Workloads: application.Workloads, LastBackup: application.LastBackup}, Ports: application.Ports,
		Passing: map[api.CheckName]int{}, Failing: map[api.CheckName]int{},
	}
	for _, n := range in.Nodes {
		if n.Report != nil && n.Absence.IsZero() && len(n.Report.Unavailable) > 0 {
			out.Health.Unavailable = n.Report.Unavailable
		}
	}
	outages := map[source]outage{}
	for _, name := range api.CheckNames {
		findings := in.findings(name)
		isOverdue := e.timeSiteOutage(name, findings, in) >= maxSiteOutage
		for i, f := range findings {
			out.count(f)
			if f.State.IsOK() {
				continue
			}
			outages[f.source] = e.outageOf(f.source, in.Now)
			if e.isExplainedByChange(f, outages[f.source], in) && !isOverdue {
				findings[i].State = api.CheckInterrupted
			}
		}
		out.Health.Checks = append(out.Health.Checks, combine(name, findings, in.Names))
	}
	e.outages = outages
	return out
}

func (e *Evaluator) recordChanges(in Input) {
	if e.restarts == nil {
		e.restarts = map[roles.NodeID]time.Time{}
		e.downSince = map[api.CheckName]time.Time{}
		e.lastBoot = in.Now
	}
	if slices.ContainsFunc(in.Restarting, in.isAbsent) {
		e.lastBoot = in.Now
	}
	maps.DeleteFunc(e.restarts, func(_ roles.NodeID, at time.Time) bool { return in.Now.Sub(at) >= settleTime })
	for _, id := range in.Restarting {
		e.restarts[id] = in.Now
	}
	if len(in.Restarting) > 0 || in.IsChanging {
		e.lastChange = in.Now
	}
}

func (e Evaluation) count(f finding) {
	switch {
	case f.node == "":
	case f.State == api.CheckPassing:
		e.Passing[f.check]++
	case f.State == api.CheckFailing:
		e.Failing[f.check]++
	}
}

func (e *Evaluator) outageOf(s source, now time.Time) outage {
	if o, isOngoing := e.outages[s]; isOngoing {
		return o
	}
	return outage{since: now, isPlanned: now.Sub(e.lastChange) < SuccessLifetime}
}

// timeSiteOutage returns how long a check has shown that the site does not serve, or zero. It counts from the earliest
// time at which that can have begun, or from a later boot.
func (e *Evaluator) timeSiteOutage(name api.CheckName, findings []finding, in Input) time.Duration {
	if !slices.Contains(servingChecks, name) || !in.passesOnNoMaster(findings) {
		delete(e.downSince, name)
		return 0
	}
	if e.downSince[name].IsZero() {
		e.downSince[name] = in.Now.Add(-SuccessLifetime)
	}
	return min(in.Now.Sub(e.downSince[name]), in.Now.Sub(e.lastBoot))
}

// passesOnNoMaster reports whether a check applies on some master, and passes on none.
func (in Input) passesOnNoMaster(findings []finding) bool {
	applies := false
	for _, f := range findings {
		isMaster := slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.ID == f.node && n.IsMaster })
		switch {
		case !isMaster, f.State == api.CheckNotApplicable:
		case f.State == api.CheckPassing:
			return false
		default:
			applies = true
		}
	}
	return applies
}

// isExplainedByChange reports whether a planned change explains an outage. It never explains one that began before it.
func (e *Evaluator) isExplainedByChange(f finding, o outage, in Input) bool {
	if f.State == api.CheckFailing && slices.Contains(unaffectedChecks, f.check) {
		return false
	}
	// Only its own restart takes a node offline. This node's restart hides the others until it has found them again.
	mayBeAbsent := !e.restarts[f.node].IsZero() || !e.restarts[in.Self].IsZero()
	if in.isAbsent(f.node) && !mayBeAbsent {
		return false
	}
	isSettling := in.Now.Sub(e.lastChange) < settleTime
	return o.isPlanned && isSettling && in.Now.Sub(o.since) < maxInterruption
}

func (in Input) isAbsent(id roles.NodeID) bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.ID == id && !n.Absence.IsZero() })
}

// findings returns the results of a check. A node that is absent or silent fails only [api.CheckNodes].
func (in Input) findings(name api.CheckName) (all []finding) {
	if slices.Contains(siteChecks, name) {
		r, isDecided := in.Decided[name]
		if !isDecided {
			r = in.siteReport(name).Site.get(name)
		}
		all = append(all, finding{source{check: name}, r})
		isAbsent := r.State == api.CheckNotApplicable && name != api.CheckApplication // declared requests need no bundle
		if isAbsent || slices.Contains(siteOnlyChecks, name) {
			return all
		}
	}
	own := in.ownLedger()
	for _, n := range in.Nodes {
		var r Result
		switch isReporting := n.Absence.IsZero() && n.Report != nil; {
		case isReporting && name == api.CheckLedger && n.Report.Ledger.contradicts(own):
			r = ResultOf(condition.LedgerDiverged.New("other", in.Self, "index", own.Index))
		case isReporting:
			r = n.Report.Node.get(name)
		case name == api.CheckNodes:
			r = ResultOf(condition.First(n.Absence, condition.NodeSilent.New()))
		default:
			continue
		}
		all = append(all, finding{source{name, n.ID}, r})
	}
	return all
}

func (in Input) ownLedger() LedgerCopy {
	for _, n := range in.Nodes {
		if n.ID == in.Self && n.Report != nil {
			return n.Report.Ledger
		}
	}
	return LedgerCopy{}
}

// siteReport returns the report that speaks for the site on a check. After an election, that of the last coordinator
// counts until it expires or the next one finds a failure.
func (in Input) siteReport(name api.CheckName) (found Report) {
	for _, n := range in.Nodes {
		switch {
		case n.Report == nil || !n.Absence.IsZero():
		case n.Report.Site[name].State == api.CheckFailing:
			return *n.Report
		case n.Report.Site[name].State.IsOK():
			found = *n.Report
		}
	}
	return found
}

func combine(name api.CheckName, findings []finding, names condition.Names) api.Check {
	if len(findings) == 0 {
		return api.Check{Name: name, State: api.CheckUnknown}
	}
	slices.SortStableFunc(findings, func(a, b finding) int {
		return slices.Index(precedence, b.State) - slices.Index(precedence, a.State)
	})
	check := api.Check{Name: name, State: findings[0].State}
	var causes condition.List
	for _, f := range head(findings, api.MaxSubjects) {
		switch {
		case f.State.IsOK():
		case f.node == "":
			check.Subjects = append(check.Subjects, f.Subjects...)
			causes = append(causes, f.Causes...)
		case name == api.CheckRedundancy && f.Causes.Has(condition.ControlPlaneDegraded): // the node only misses another
			causes = append(causes, f.Causes...)
		default:
			check.Subjects = append(check.Subjects, names(string(f.node)))
			for _, c := range f.Causes {
				causes = append(causes, c.About(cmp.Or(c.Node, string(f.node))))
			}
		}
	}
	slices.Sort(check.Subjects)
	check.Subjects = head(slices.Compact(check.Subjects), api.MaxSubjects)
	if len(causes) > 0 {
		check.Causes = head(causes, api.MaxCauses).Explain(names)
	}
	return check
}
