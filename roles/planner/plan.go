package planner

import (
	"strings"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Plan holds the decisions that the coordinator should propose, in order, and the conditions that block others.
type Plan struct {
	Decisions []roles.Decision
	// Waiting holds the conditions that block decisions. A condition about a member has Node set; a site-wide one does
	// not.
	Waiting condition.List
	// NeedsBindings means that the plan depends on [roles.Input.Bindings], which was nil. It is safe nonetheless.
	NeedsBindings bool
}

// maxBatchSize limits the decisions per transaction. The ledger allows 256 changes per transaction, and few decisions
// change more than two records.
const maxBatchSize = 100

// FirstBatch returns the prefix of the plan that forms one transaction in state s. The next plan continues from there.
//
// Replacements share one record, so a new one cannot open in the transaction that closes the previous one. A member's
// removal starts a new transaction, because one transaction cannot both assign something to a node and remove it.
func (p Plan) FirstBatch(s roles.State) []roles.Decision {
	ended := false
	for i, d := range p.Decisions {
		if transfer, ok := d.(roles.TransferRole); ok && transfer.RemoveNode && i > 0 {
			return p.Decisions[:min(i, maxBatchSize)]
		}
		switch d.(type) {
		case roles.CloseReplacement, roles.CancelReplacement, roles.TransferRole:
			ended = s.Replacement != nil
		case roles.OpenReplacement:
			if ended {
				return p.Decisions[:min(i, maxBatchSize)]
			}
		}
	}
	return p.Decisions[:min(len(p.Decisions), maxBatchSize)]
}

// Next returns the decisions that are due. It is pure, does not modify its input, and returns no decisions once its
// result is applied.
//
// Liveness does not affect which address, name or role a node gets, so a brief outage changes nothing. It matters only
// for the choice of the init master (epoch.go) and for when the control plane is formed.
func Next(in roles.Input) Plan {
	var decisions []roles.Decision
	needsBindings := false
	for {
		pass := runPass(in)
		decisions = append(decisions, pass.Decisions...)
		needsBindings = needsBindings || pass.NeedsBindings
		// Report the conditions of the last pass. Each pass makes progress, so the loop terminates; maxDecisions is a
		// safeguard.
		if len(pass.Decisions) == 0 || len(decisions) > maxDecisions {
			return Plan{Decisions: decisions, Waiting: pass.Waiting, NeedsBindings: needsBindings}
		}
		if pass.State.Reassignments.Due != in.State.Reassignments.Due {
			in.DueFor = 0
		}
		in.State = pass.State
	}
}

// maxDecisions limits the size of a plan. A thousand joining nodes take several plans.
const maxDecisions = 5000

// runPass runs every planning step once.
func runPass(in roles.Input) *planner {
	in.State = in.State.Clone()
	p := &planner{Input: in}
	if err := in.State.Policy.Validate(); err != nil {
		p.wait("", invalidPolicy(err))
		return p
	}
	if !in.State.Policy.Range.IsValid() {
		p.wait("", condition.PolicyInvalid.New("error", "no mesh range is set"))
		return p
	}
	masters := desiredMasters(p.State)
	members := membersByPriority(p.Input, masters)
	rows := p.matchRows()
	for _, m := range members {
		if p.planAddress(m, masters) {
			p.planName(m, rows[m.ID])
		}
	}
	p.planEpoch(masters)
	p.planRoles(members, masters)
	if p.planRestore() {
		return p // masters that are stopped for a restore are not lost
	}
	p.planControlPlane()
	p.planReplacement()
	if len(p.Decisions) == 0 { // everything else takes precedence, and a removal may have freed a row
		p.planReassignments()
	}
	return p
}

func invalidPolicy(err error) condition.Condition {
	return condition.PolicyInvalid.New("error", strings.ReplaceAll(err.Error(), "\n", "; "))
}

// planner is one pass of Next. Steps that make decisions are methods; queries are functions of the input. Each decision
// is applied to State immediately, so that later ones build on it.
type planner struct {
	roles.Input
	Plan

	blocked condition.List // see [roles.Reassignments]
	// resize is the promotion or demotion that brings the masters closer to their number, and needs only its lease.
	resize roles.Reassignment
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
