package rollout

import (
	"cmp"
	"strings"

	"github.com/muster-edge/muster/api/condition"
)

// Gate is an entry of upgrade.wait_for: a condition that Kubernetes objects must meet before a planned reboot.
type Gate struct {
	APIVersion string `json:"api_version"`
	Kind       string `json:"kind"`
	// Namespace is empty for all namespaces. At most one of Name and Selector is set.
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name,omitempty"`
	Selector  string `json:"selector,omitempty"`
	// For is the condition, in the syntax of package waitfor.
	For string `json:"for"`
}

// Objects describes the objects that the gate selects, such as "Pod shop/* (app=db)".
func (g Gate) Objects() string {
	text := g.Kind + " " + strings.TrimPrefix(g.Namespace+"/"+cmp.Or(g.Name, "*"), "/")
	if g.Selector != "" {
		text += " (" + g.Selector + ")"
	}
	return text
}

// Gates is upgrade.wait_for.
type Gates []Gate

// Strings describes each gate completely.
func (gates Gates) Strings() []string {
	all := []string{}
	for _, g := range gates {
		all = append(all, g.APIVersion+" "+g.Objects()+" "+g.For)
	}
	return all
}

func (gates Gates) String() string { return strings.Join(gates.Strings(), "; ") }

// GatedReboots returns the nodes that need a lease for a reboot that is not a rollback. A value is true if nothing but
// [Input.Gate] holds that node up.
func (s Input) GatedReboots() map[string]bool {
	s.Gate = condition.Condition{}
	isDue := map[string]bool{}
	for _, r := range s.restarts() {
		if isHalted := r.isUpgrade() && s.State.IsHalted(); r.isGated() && !isHalted {
			isDue[r.m.ID] = isDue[r.m.ID] || r.waitReason() == nil
		}
	}
	return isDue
}

// HasPendingChange reports whether there is a change for which an admin can skip the gates.
func (s Input) HasPendingChange() bool {
	return s.isUnderway() || s.State.Trial.IsStalled || len(s.GatedReboots()) > 0
}

// SkipGates sets [State.SkipsGates].
type SkipGates struct{ Skip bool }

func (d SkipGates) apply(s *State) { s.SkipsGates = d.Skip }

// Describe implements [Decision].
func (d SkipGates) Describe(func(string) string) string {
	if d.Skip {
		return "the current change no longer waits for upgrade.wait_for, the restart hook or workloads that do not recover"
	}
	return "upgrade.wait_for, the restart hook and the wait for workloads apply again"
}
