package sim

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/roles/planner"
)

// The timing of a joining node, as in node/joiner.go.
const (
	enrolRetryDelay = 2 * time.Second
	enrolTimeout    = 20 * time.Second
	enrolSize       = 900
	seekInterval    = 500 * time.Millisecond
)

// settleState tracks a new node's wait for the set of candidates to stabilize.
type settleState struct {
	changed bool
	view    uint64
	timer   planner.SettleTimer
	enough  bool
}

// foundingPlan is the result of planner.PlanFounding for one view. It depends only on the candidates, so nodes with the
// same view share it.
type foundingPlan struct {
	genesis  founding.Genesis
	founders map[string]bool
}

// candidatesSeen returns a hash of the node's view, and the candidates in it: the live nodes whose facts have arrived.
// If present is not nil, it includes only those nodes.
func (n *node) candidatesSeen(present []string) (view uint64, seen []int) {
	for i := range n.gossip.views {
		v := &n.gossip.views[i]
		inGossip := v.fact > 0 && (v.state == alive || i == n.index)
		if (inGossip || n.isAttached(i)) &&
			(present == nil || slices.Contains(present, n.w.nodes[i].id)) {
			view += hashVersion(i, 1)
			seen = append(seen, i)
		}
	}
	return view, seen
}

// plan returns the result of planner.PlanFounding for the node's current view.
func (n *node) plan(present []string) *foundingPlan {
	view, seen := n.candidatesSeen(present)
	if f, known := n.w.plans[view]; known {
		return f
	}
	var candidates []planner.Candidate
	for _, i := range seen {
		candidates = append(candidates, n.w.candidate(i))
	}
	// Only founders get a plan, so compute the plan for the lowest ID, which is a founder unless static masters
	// fill all places.
	self := candidates[0].ID
	for _, c := range candidates {
		self = min(self, c.ID)
	}
	var f *foundingPlan
	if plan, reasons := planner.PlanFounding(self, candidates); len(reasons) == 0 {
		f = &foundingPlan{founders: map[string]bool{}}
		f.genesis = founding.Genesis{Range: plan.Range.String(), Policy: must(json.Marshal(plan.Policy))}
		for _, id := range plan.Founders {
			f.genesis.Founders = append(f.genesis.Founders, string(id))
			f.founders[string(id)] = true
		}
		for _, id := range plan.Masters {
			f.genesis.Masters = append(f.genesis.Masters, string(id))
		}
	}
	n.w.plans[view] = f
	return f
}

// offer returns the bootstrap record that the node would propose now, or nil.
func (n *node) offer() *founding.Genesis {
	if n.disk.site != nil || len(n.visibleSites()) > 0 {
		return nil
	}
	s := &n.settle
	if !n.mayPropose() {
		s.changed = true
		s.timer.Reset()
		return nil
	}
	if present := n.stepper.Present(); present != nil {
		return n.newGenesis(n.plan(present))
	}
	fresh := false
	if s.changed {
		s.changed = false
		view, seen := n.candidatesSeen(nil)
		fresh, s.enough = view != s.view, len(seen) >= n.w.cfg.Policy.FoundingSize()
		s.view = view
	}
	if !s.enough {
		s.timer.Reset()
		return nil
	}
	if s.timer.Remaining(n.clock(), fresh) > 0 {
		return nil
	}
	return n.newGenesis(n.plan(nil))
}

// newGenesis returns the bootstrap record for a plan, or nil if the node is not one of the plan's initial nodes.
func (n *node) newGenesis(f *foundingPlan) *founding.Genesis {
	if f == nil || !f.founders[n.id] {
		return nil
	}
	record := f.genesis
	record.Site = fmt.Sprintf("%016x", n.w.rand.Uint64())
	return &record
}

// tickFounding advances the bootstrap state machine. It skips a node that has nothing to propose and knows of no
// bootstrap attempt, because the tick would change nothing.
func (n *node) tickFounding() bool {
	if n.enrolling || n.w.now < n.busyUntil {
		return true
	}
	offer := n.offer()
	if offer == nil && !n.engaged {
		return true
	}
	n.engaged = true
	n.stepper.Tick(n.peersAlive(), offer)
	n.execute()
	return true
}

// peersAlive returns the peers that take part in bootstrap: those alive in gossip, and for a node without a site, also
// the connected nodes that have one.
func (n *node) peersAlive() []string {
	var peers []string
	for i := range n.gossip.views {
		other := n.w.nodes[i]
		seen := n.gossip.views[i].state == alive || n.isAttached(i)
		if !seen && n.known[i] && other.up && n.disk.site == nil && other.disk.site != nil {
			seen = n.w.isConnected(n.index, i)
		}
		if i != n.index && seen {
			peers = append(peers, other.id)
		}
	}
	return peers
}

// handleFounding processes a bootstrap message, after any pending disk write.
func (n *node) handleFounding(from int, message []byte) {
	if n.enrolling {
		return // the protocol is not served during enrolment
	}
	if wait := n.busyUntil - n.w.now; wait > 0 {
		n.after(wait, func() { n.handleFounding(from, message) })
		return
	}
	n.engaged = true
	if err := n.stepper.Step(n.w.nodes[from].id, message); err != nil {
		n.w.violate("%s cannot decode a message from n%d: %v", n, from+1, err)
	}
	n.execute()
}

// execute persists the stepper's state, and only then sends its messages.
func (n *node) execute() {
	out, err := n.stepper.Output()
	if err != nil {
		n.w.violate("%s: %v", n, err)
		return
	}
	send := func() {
		for _, l := range out.Send {
			to := n.w.byID[l.To]
			n.w.send(n.index, to, trafficFounding, len(l.Payload), func() { n.w.nodes[to].handleFounding(n.index, l.Payload) })
		}
		n.becomeFounder()
	}
	if out.State == nil {
		send()
		return
	}
	n.write(func() {
		n.disk.founding = out.State
		n.w.checkFounding(n, out.State)
	}, send)
}

// becomeFounder makes the node a member of the site that it bootstrapped.
func (n *node) becomeFounder() {
	cert, founded := n.stepper.Founded()
	if !founded || n.disk.site != nil {
		return
	}
	s := n.w.site(cert)
	n.becomeMember(s, 0)
}

func (n *node) becomeMember(s *site, index int) {
	if n.stepper.HasPromised() {
		n.w.violate("%s joined site %s while promised to another bootstrap attempt", n, s.id)
	}
	n.disk.site, n.disk.appliedIndex, n.lastLeaderContact = s, index, n.clock()
	n.reconcileVoter()
	n.openFounding() // a founder that was offline may still query the outcome
	n.join()
	if n.w.firstMember[n.index] == 0 {
		n.w.firstMember[n.index] = n.w.now
	}
}

// visibleSites returns the sites of the connected nodes.
func (n *node) visibleSites() []*site {
	var all []*site
	for _, i := range n.knownList {
		other := n.w.nodes[i]
		if other.up && other.disk.site != nil && n.w.isConnected(n.index, i) {
			s := other.disk.site
			if len(all) == 0 || all[0] != s && (len(all) == 1 || all[1] != s) {
				all = append(all, s)
			}
		}
	}
	return all
}

// seekSite enrols the node if exactly one site is visible. With two it joins neither.
func (n *node) seekSite() bool {
	if n.disk.site != nil {
		return false
	}
	if n.enrolling || n.w.now < n.busyUntil || n.stepper.HasPromised() {
		return true
	}
	sites := n.visibleSites()
	if len(sites) != 1 {
		return true
	}
	s := sites[0]
	var members []int
	for _, i := range n.knownList {
		if other := n.w.nodes[i]; other.up && other.disk.site == s && n.w.isConnected(n.index, i) {
			members = append(members, i)
		}
	}
	via := members[n.w.rand.IntN(len(members))]
	n.enrolling = true
	done := false
	n.w.send(n.index, via, trafficLedger, enrolSize, func() {
		s.enrol(via, n.index, func(index int) {
			n.w.send(via, n.index, trafficLedger, 200, func() {
				if !done && n.disk.site == nil {
					done = true
					n.after(n.fsync, func() {
						n.enrolling = false
						if n.disk.site == nil {
							n.becomeMember(s, 0)
						}
					})
				}
			})
		})
	})
	n.after(enrolTimeout, func() {
		if !done {
			done = true
			n.after(enrolRetryDelay, func() { n.enrolling = false })
		}
	})
	return true
}
