package planner

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Explain returns the conditions that keep member id from running in its role. The member's own conditions name no
// node. Any node may call it for any other, with its own replica and observations.
func Explain(in roles.Input, id roles.NodeID) condition.List {
	canStart, startBlocker := roles.CanStart(in.State, id)
	if !in.State.IsMember(id) {
		return startBlocker.List()
	}
	plan := Next(in)
	var own condition.List
	for _, c := range plan.waitingOf(id) {
		own = append(own, c.About(""))
	}
	var pending []string
	for _, d := range plan.Decisions {
		if subject, description := d.Describe(in.State); subject == id {
			pending = append(pending, description)
		}
	}
	switch epoch := in.State.Epoch; {
	case len(pending) > 0:
		own = append(own, condition.DecisionPending.New("decisions", pending))
	case !in.State.Policy.Kubernetes || in.State.Roles[id] == roles.None:
	case !canStart:
		own = append(own, startBlocker)
		if epoch != nil && epoch.Init != id {
			own = append(own, plan.waitingOf(epoch.Init)...)
		}
	case len(own) == 0 && !in.Health[id].K8sReady:
		own = append(own, condition.ReadinessPending.New())
	}
	return append(own, plan.waitingOf("")...)
}

// waitingOf returns the conditions about a member, or about the site if id is empty.
func (p Plan) waitingOf(id roles.NodeID) condition.List {
	return slices.DeleteFunc(slices.Clone(p.Waiting), func(c condition.Condition) bool { return c.Node != string(id) })
}
