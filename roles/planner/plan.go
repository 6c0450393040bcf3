package planner

import (
	"strings"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Plan is what the coordinator should propose, in this order, and what cannot be decided yet.
type Plan struct {
	Decisions []roles.Decision
	// Waiting has the conditions of members, which name their node, and those of the site, which name none.
	Waiting condition.List
}

// maxBatchSize is how many decisions one transaction carries: few change more than two records, and the ledger allows 256.
const maxBatchSize = 100

// FirstBatch returns what of the plan is one transaction, in that state of the site. The next plan goes on where it ends.
// A replacement is one record, whose steps follow one another: where one ends, the next begins in a transaction of its
// own. So does the removal of a member: whoever is none any more is given nothing in the same transaction.
// A placement of the third vote ends the transaction: later decisions may demote its keeper, or place it again.
func (p Plan) FirstBatch(s roles.State) []roles.Decision {
	ended := false
	for i, d := range p.Decisions {
		if transfer, ok := d.(roles.TransferRole); ok && transfer.RemoveNode && i > 0 {
			return p.Decisions[:min(i, maxBatchSize)]
		}
		switch d.(type) {
		case roles.CloseReplacement, roles.CancelReplacement, roles.TransferRole:
			ended = s.Replacement != nil
		case roles.AssignTiebreaker:
			return p.Decisions[:min(i+1, maxBatchSize)]
		case roles.OpenReplacement:
			if ended {
				return p.Decisions[:min(i, maxBatchSize)]
			}
		}
	}
	return p.Decisions[:min(len(p.Decisions), maxBatchSize)]
}

// Next returns what is to be decided now. It depends on nothing but its input, does not change it, and has no decisions
// left once those that it returned are applied.
//
// Liveness plays no part in who gets which address, name or role, so that a node which is down for a moment
// gets what it would have had. It counts only for who initialises the cluster (epoch.go) and for when the
// control plane is formed.
func Next(in roles.Input) Plan {
	var decisions []roles.Decision
	for {
		pass := runPass(in)
		decisions = append(decisions, pass.Decisions...)
		// Report what still waits after the last pass. Each pass settles something, so the loop ends; maxDecisions is
		// the safety net.
		if len(pass.Decisions) == 0 || len(decisions) > maxDecisions {
			return Plan{Decisions: decisions, Waiting: pass.Waiting}
		}
		in.State = pass.State
	}
}

// maxDecisions bounds a plan. A site of a thousand newcomers is planned in several.
const maxDecisions = 5000

// runPass is one pass.
func runPass(in roles.Input) *planner {
	in.State = in.State.Clone()
	p := &planner{Input: in}
	if err := in.State.Policy.Validate(); err != nil {
		p.wait("", invalidPolicy(err))
		return p
	}
	if !in.State.Policy.Range.IsValid() {
		p.wait("", condition.PolicyInvalid.New("error", "it has no mesh range"))
		return p
	}
	masters := desiredMasters(p.State)
	members := membersByPriority(p.Input, masters)
	for _, m := range members {
		if p.planAddress(m, masters) {
			p.planName(m)
		}
	}
	p.planEpoch(masters)
	p.planRoles(members, masters)
	p.planTiebreaker()
	if p.planRestore() {
		return p // nobody is lost whose Kubernetes is to stand still
	}
	p.planControlPlane()
	p.planReplacement()
	return p
}

func invalidPolicy(err error) condition.Condition {
	return condition.PolicyInvalid.New("error", strings.ReplaceAll(err.Error(), "\n", "; "))
}

// planner is one pass of Next: who decides is its method, who only asks is a function of what is known. State takes
// every decision as it is made, so that later ones build on it.
type planner struct {
	roles.Input
	Plan
}

func (p *planner) decide(d roles.Decision) {
	p.Decisions = append(p.Decisions, d)
	p.State.ApplyInPlace(d)
}

// wait records conditions about a member, or about the site if id is empty.
func (p *planner) wait(id roles.NodeID, conditions ...condition.Condition) {
	for _, c := range conditions {
		p.Waiting = append(p.Waiting, c.About(string(id)))
	}
}

func (p *planner) slot(holder roles.NodeID) masterSlot { return masterSlot{p.Input, holder} }
