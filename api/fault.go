package api

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api/condition"
)

// Fault is a root cause with its consequences.
type Fault struct {
	condition.Report
	// Check is the first check that does not pass because of the fault, or "" if there is none.
	Check CheckName
	// Consequences have no remedy.
	Consequences condition.Reports
}

// Faults groups the causes of the checks and the node's conditions by root cause; see [condition.Condition.Explains].
// Those that fail a check come first, then those that interrupt one, then the rest. Within each group, the order is that
// of the checks, but a remedy that can destroy data comes last. A report about the responding node names it.
func (s Status) Faults() (faults []Fault) {
	all := s.findings()
	var roots []*finding
	for _, f := range all {
		cause := f.rootAmong(all, f.urgency)
		root := merge(&roots, finding{Report: cause.Report, check: f.check, urgency: f.urgency})
		isHidden := slices.ContainsFunc(all, func(other *finding) bool { return f.IsHiddenBy(other.Condition) })
		if f != cause && !isHidden {
			merge(&root.consequences, *f).Remedy = condition.Remedy{}
		}
	}
	slices.SortStableFunc(roots, func(a, b *finding) int { return cmp.Or(cmp.Compare(a.urgency, b.urgency), a.risk()-b.risk()) })
	for _, root := range roots {
		fault := Fault{Report: root.render(root.urgency), Check: root.check}
		for _, f := range root.consequences {
			fault.Consequences = append(fault.Consequences, f.render(root.urgency))
		}
		faults = append(faults, fault)
	}
	return faults
}

type urgency int

const (
	failsCheck      urgency = iota
	interruptsCheck         // a planned change explains it
	affectsNoCheck
)

// finding is a report that is being grouped.
type finding struct {
	condition.Report
	check        CheckName
	urgency      urgency
	alsoOn       []string // hostnames
	consequences []*finding
}

// findings returns the causes of the checks and the conditions, by urgency.
func (s Status) findings() (all []*finding) {
	add := func(r condition.Report, check CheckName, u urgency) {
		if r.Code.IsSiteWide() {
			r.Node = ""
			r.Hostname = ""
		}
		all = append(all, &finding{Report: r, check: check, urgency: u})
	}
	for _, c := range s.Health.Checks {
		u := failsCheck
		if c.State == CheckInterrupted {
			u = interruptsCheck
		}
		for _, r := range c.Causes {
			add(r, c.Name, u)
		}
	}
	cited := all
	for _, r := range s.Conditions {
		if r.Node == "" {
			r.Node = s.ID
			r.Hostname = s.Hostname
		}
		// A check's copy of a condition may have older or truncated arguments.
		isCopy := func(f *finding) bool { return f.Kind() == r.Kind() && r.Node == cmp.Or(f.Node, r.Node) }
		if !slices.ContainsFunc(cited, isCopy) {
			add(r, "", affectsNoCheck)
		}
	}
	slices.SortStableFunc(all, func(a, b *finding) int { return cmp.Compare(a.urgency, b.urgency) })
	return all
}

// rootAmong follows the lowest cause of f. A planned restart does not explain a failed check. The pod network does even
// while it counts as interrupted, which it may only because it broke just after a change.
func (f *finding) rootAmong(all []*finding, ofEffect urgency) *finding {
	causes := slices.DeleteFunc(slices.Clone(all), func(c *finding) bool {
		isUnrelated := c.urgency == interruptsCheck && ofEffect == failsCheck && c.check != CheckPodNetwork
		return !f.IsHiddenBy(c.Condition) && (isUnrelated || !c.Explains(f.Condition))
	})
	if len(causes) == 0 {
		return f
	}
	return slices.MinFunc(causes, func(a, b *finding) int { return condition.ByLayer(a.Condition, b.Condition) }).rootAmong(all, ofEffect)
}

// merge adds f to a list unless it repeats an entry, and returns its entry.
func merge(list *[]*finding, f finding) *finding {
	i := slices.IndexFunc(*list, f.repeats)
	if i < 0 {
		*list = append(*list, &f)
		return &f
	}
	first := (*list)[i]
	if f.Hostname != "" && f.Node != first.Node && !slices.Contains(first.alsoOn, f.Hostname) {
		first.alsoOn = append(first.alsoOn, f.Hostname)
	}
	return first
}

func (f *finding) repeats(other *finding) bool {
	isOfMachine := f.Type == condition.TypeNodeUnreachable || f.Type == condition.TypeHardwareFault || f.CanDestroyData()
	switch {
	case f.Kind() != other.Kind(), isOfMachine && f.Node != other.Node:
		return false
	case f.Type == condition.TypePodNetworkUnavailable, f.Code == condition.CheckNotRun: // each probe sees another part
		return true
	case f.Code == condition.PodsFailRequests: // several Services may lead to one pod
		return f.Args["pod"] == other.Args["pod"] && f.Args["namespace"] == other.Args["namespace"]
	}
	return maps.Equal(f.identifyingArgs(), other.identifyingArgs())
}

// identifyingArgs omits the arguments that differ between two observers of one fault.
func (f *finding) identifyingArgs() map[string]string {
	args := maps.Clone(f.Args)
	delete(args, "error")
	delete(args, "duration")
	return args
}

func (f *finding) risk() int {
	if f.CanDestroyData() {
		return 1
	}
	return 0
}

func (f *finding) render(ofFault urgency) condition.Report {
	r := f.Report
	if len(f.alsoOn) > 0 {
		r.Message += " Also affected: " + strings.Join(f.alsoOn, ", ") + "."
	}
	if ofFault == interruptsCheck && !r.Code.IsPermanent() {
		r.Severity = condition.Pending
		r.Remedy = condition.Remedy{}
	}
	return r
}
