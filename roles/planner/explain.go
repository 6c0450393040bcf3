package planner

import (
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Explain returns what member id waits for as far as roles are concerned, a sentence each; nothing when it is what it
// should be. Any node may ask it about any other, from its own copy of the state and its own observations.
func Explain(in roles.Input, id roles.NodeID) condition.List {
	return condition.FromText(explain(in, id)...)
}

func explain(in roles.Input, id roles.NodeID) []string {
	m, known := in.State.Member(id)
	if !known || m.Removed {
		_, reason := roles.CanStart(in.State, id)
		return []string{reason.String()}
	}
	var messages []string
	plan := Next(in)
	for _, w := range plan.Waiting {
		if w.Node == string(id) || w.Node == "" {
			messages = append(messages, w.Args["text"])
		}
	}
	var pending []string
	for _, d := range plan.Decisions {
		if who, what := d.Describe(in.State); who == id {
			pending = append(pending, what)
		}
	}
	if len(pending) > 0 {
		return append(messages, "the coordinator has to commit its "+roles.JoinNames(pending))
	}
	if !in.State.Policy.Kubernetes || in.State.Roles[id] == roles.None {
		return messages
	}

	may, reason := roles.CanStart(in.State, id)
	switch {
	case !may:
		messages = append(messages, reason.String())
		if in.State.Epoch != nil && in.State.Epoch.Init != id {
			messages = append(messages, explainInitMaster(plan, in.State)...)
		}
	case len(messages) == 0 && !in.Health[id].K8sReady:
		messages = append(messages, "it may start Kubernetes, and is not Ready yet")
	}
	return messages
}

// explainInitMaster returns what the plan says about the init master, named.
func explainInitMaster(plan Plan, s roles.State) []string {
	var messages []string
	for _, w := range plan.Waiting {
		if w.Node == string(s.Epoch.Init) {
			messages = append(messages, s.DisplayName(s.Epoch.Init)+": "+w.Args["text"])
		}
	}
	return messages
}
