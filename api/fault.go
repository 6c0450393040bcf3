package api

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Fault is a root cause with its consequences.
type Fault struct {
	condition.Report
	// Check is the first check that does not pass because of the fault, or "" if there is none.
	Check CheckName
	// Consequences have a remedy only if it adds to that of the root cause.
	Consequences condition.Reports
}

// Faults groups the causes of the checks and the node's conditions by root cause. Those that fail a check come first,
// in the order of the checks. A report about the responding node names it.
//
// The grouping is inferred from what occurs together, so it drops only duplicates, and what [condition.List.RootCauses]
// would. A node whose own link is down cannot tell whether another is unreachable.
func (s Status) Faults() []Fault {
	all := s.findings()
	linkCauses(all)
	var faults []Fault
	index := map[*finding]int{}
	for _, f := range all {
		root := f.root()
		if _, exists := index[root]; !exists {
			index[root] = len(faults)
			faults = append(faults, Fault{Report: root.Report, Check: f.check})
		}
		if f != root {
			faults[index[root]].addConsequence(f)
		}
	}
	return faults
}

func (f *Fault) addConsequence(effect *finding) {
	r := effect.Report
	if r.IsCausedBy(effect.cause.Condition) {
		return
	}
	hasSameRemedy := func(other condition.Report) bool { return other.Remedy.Text == r.Remedy.Text }
	isRepeated := hasSameRemedy(f.Report) || slices.ContainsFunc(f.Consequences, hasSameRemedy)
	if isRepeated || diagnosticRemedies.matches(effect) {
		r.Remedy = condition.Remedy{}
	}
	f.Consequences = append(f.Consequences, r)
}

// finding is a report in a forest of causes.
type finding struct {
	condition.Report
	check CheckName // "" for a condition that no check cites
	cause *finding  // nil for a root cause
}

func (f *finding) root() *finding {
	for f.cause != nil {
		f = f.cause
	}
	return f
}

// findings returns the causes of failed checks, those of interrupted checks and the conditions, without duplicates.
func (s Status) findings() (all []*finding) {
	add := func(r condition.Report, check CheckName) {
		switch {
		case r.Code.IsSiteWide():
			r.Node = ""
			r.Hostname = ""
		case check == "" && r.Node == "":
			r.Node = s.ID
			r.Hostname = s.Hostname
		}
		if f := (&finding{Report: r, check: check}); !slices.ContainsFunc(all, f.repeats) {
			all = append(all, f)
		}
	}
	for _, isInterrupted := range []bool{false, true} {
		for _, c := range s.Health.Checks {
			if (c.State == CheckInterrupted) != isInterrupted {
				continue
			}
			for _, r := range c.Causes {
				add(s.refine(r), c.Name)
			}
		}
	}
	for _, r := range s.Conditions {
		add(r, "")
	}
	return all
}

// refine replaces a check's cause with the coordinator's more precise report of the same fault.
func (s Status) refine(cause condition.Report) condition.Report {
	if precise, found := s.Conditions.Find(condition.MasterSlotsRequireNodes); found && cause.Code == condition.MasterSlotsOpen {
		return precise
	}
	return cause
}

func (f *finding) repeats(earlier *finding) bool {
	switch {
	case f.Kind() != earlier.Kind():
		return false
	case f.check == "" && earlier.check != "": // a check's copy of a condition may be older, or truncated
		return f.Node == cmp.Or(earlier.Node, f.Node)
	}
	return f.Node == earlier.Node && maps.Equal(f.identifyingArgs(), earlier.identifyingArgs())
}

// identifyingArgs omits the arguments that differ between two observers of one fault.
func (f *finding) identifyingArgs() map[string]string {
	args := maps.Clone(f.Args)
	delete(args, "error")
	delete(args, "duration")
	return args
}

// linkCauses gives each finding the first cause that its definition or one of [causalRules] names.
func linkCauses(all []*finding) {
	link := func(explains func(cause, effect *finding) bool) {
		for _, cause := range all {
			for _, effect := range all {
				isFree := effect.cause == nil && effect != cause.root()
				if isFree && explains(cause, effect) {
					effect.cause = cause
				}
			}
		}
	}
	link(func(cause, effect *finding) bool { return effect.IsCausedBy(cause.Condition) })
	for _, rule := range causalRules { // first, so that each of two dead nodes keeps its own consequences
		link(rule.explainsOnNode)
	}
	for _, rule := range causalRules {
		link(rule.explainsInSite)
	}
}
