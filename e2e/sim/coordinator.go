package sim

import (
	"fmt"
	"time"

	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// planInterval coalesces changes, like the agent's notifier, which does not wake a running reconciler for each one.
const planInterval = 100 * time.Millisecond

// wake schedules a planning pass on the coordinator.
func (s *site) wake() {
	if s.planning || s.coordinator < 0 {
		return
	}
	s.planning = true
	s.w.after(max(0, s.planAt+planInterval-s.w.now), func() {
		s.planning = false
		if !s.hasLeader() {
			return
		}
		s.planAt = s.w.now
		s.plan()
	})
}

// plan runs the planner on the coordinator's replica and gossip view, and proposes the result.
func (s *site) plan() {
	c := s.w.nodes[s.coordinator]
	if c.disk.appliedIndex == 0 && s.head() > 0 {
		return
	}
	base := c.disk.appliedIndex
	in := c.input(*s.entries[base].state)
	in.ObservedFor = c.clock() - s.leaderSince
	plan := planner.Next(in)
	s.w.planCount++
	c.after(replanInterval, s.wake) // plans also depend on elapsed time
	if len(plan.Decisions) == 0 {
		return
	}
	for _, d := range plan.Decisions {
		s.checkDecision(c, in, d)
	}
	decisions, compared := plan.Decisions, s.planIndex
	if compared > base {
		return // the replica is stale, so the proposal would be rejected
	}
	s.propose(c.index, &proposal{
		description: fmt.Sprintf("%s plans %s", c, roles.State{}.Describe(decisions[0])), size: entryOverhead + decisionSize*len(decisions),
		apply: func(state roles.State) *roles.State {
			if s.planIndex != compared { // another plan committed in between
				return nil
			}
			next := roles.Apply(state, decisions...)
			if r := next.Replacement; r != nil && r.Step == roles.StepJoin &&
				(state.Replacement == nil || state.Replacement.Step != roles.StepJoin) {
				s.replaced++
			}
			s.planIndex = s.head() + 1
			return &next
		},
		done: func(int) { s.wake() },
	})
}

const replanInterval = 10 * time.Second

// input builds the planner's input from the node's gossip view and clock.
func (n *node) input(state roles.State) roles.Input {
	in := roles.Input{
		State: state, Self: roles.NodeID(n.id), Health: make(map[roles.NodeID]roles.Health, len(state.Members)),
	}
	for _, m := range state.Members {
		i := n.w.byID[string(m.ID)]
		v := &n.gossip.views[i]
		h := roles.Health{Alive: v.state == alive || v.state == suspect || i == n.index, NoFacts: v.fact == 0}
		since := n.clock() - n.watchingSince
		if v.state != unseen {
			since = n.clock() - v.since
		}
		if h.Alive {
			h.AliveFor, h.ReadyFor = since, since
		} else {
			h.DeadFor = since
		}
		h.Drained = !state.Policy.Kubernetes && state.Reassignments.Due.ID == m.ID // the model has no leases or pods
		h.Voter = n.disk.site.isVoter(m.ID)
		if v.fact > 0 {
			// Use the node's latest fact instead of the one that gossip delivered. That is safe because its Kubernetes
			// state only moves forward.
			other := n.w.nodes[i]
			h.K8sReady, h.CAHash, h.LANs = other.ready && v.fact == other.factVersion, other.disk.caHash, n.w.lans
		}
		in.Health[m.ID] = h
	}
	return in
}

const kubernetesInterval = 2 * time.Second

// reconcileKubernetes starts K3s once the node's replica of the ledger allows it. It first wipes the data of an older
// epoch.
func (n *node) reconcileKubernetes() bool {
	state := n.state()
	if state == nil || !state.Policy.Kubernetes || n.starting {
		return true
	}
	id := roles.NodeID(n.id)
	if wipe, _ := roles.MustWipe(*state, id, roles.DataVersion{Epoch: n.disk.dataEpoch}); wipe {
		n.disk.dataEpoch, n.disk.caHash, n.ready = 0, "", false
	}
	if n.ready {
		n.commitCA(state)
		return true
	}
	if may, _ := roles.CanStart(*state, id); !may {
		return true
	}
	epoch := *state.Epoch
	n.disk.dataEpoch = epoch.N // recorded before K3s starts
	n.starting = true
	s := n.disk.site
	n.after(n.w.randomDuration(3*time.Second, 15*time.Second), func() {
		n.starting = false
		if n.disk.dataEpoch != epoch.N {
			return
		}
		if epoch.CAHash == "" {
			s.checkInit(n, epoch)
			if n.disk.caHash == "" {
				n.disk.caHash = fmt.Sprintf("ca-%s-%d", n, epoch.N)
			}
		} else {
			n.disk.caHash = epoch.CAHash
		}
		n.ready = true
		n.publish()
	})
	return true
}

// commitCA proposes the init master's CA hash. The compare-and-set succeeds once, and only for the epoch that the node
// initialised.
func (n *node) commitCA(state *roles.State) {
	s, id := n.disk.site, roles.NodeID(n.id)
	if state.Epoch == nil || state.Epoch.Init != id || state.Epoch.CAHash != "" || n.disk.dataEpoch != state.Epoch.N {
		return
	}
	which, hash := state.Epoch.N, n.disk.caHash
	s.propose(n.index, &proposal{
		description: fmt.Sprintf("%s commits its CA for epoch %d", n, which), size: entryOverhead,
		apply: func(state roles.State) *roles.State {
			if e := state.Epoch; e == nil || e.N != which || e.Init != id || e.CAHash != "" {
				return nil
			}
			next := state
			epoch := *state.Epoch
			epoch.CAHash = hash
			next.Epoch = &epoch
			return &next
		},
		done: func(int) { s.wake() },
	})
}

func (w *world) candidate(i int) planner.Candidate {
	return planner.Candidate{
		ID: roles.NodeID(w.nodes[i].id), Hostname: "localhost", StaticRole: w.cfg.Static[i], LANs: w.lans,
		Policy: w.cfg.Policy,
	}
}

func (w *world) member(i int, joined uint64) roles.Member {
	return roles.Member{
		ID: roles.NodeID(w.nodes[i].id), Hostname: "localhost", StaticRole: w.cfg.Static[i], JoinIndex: joined,
	}
}

// recordAssigned records that a node's replica contains its role and address.
func (w *world) recordAssigned(n *node) {
	if w.assigned[n.index] {
		return
	}
	state := n.state()
	id := roles.NodeID(n.id)
	if _, addressed := state.Addresses[id]; addressed && state.Roles[id] != roles.None {
		w.assigned[n.index] = true
		w.assignedCount++
		if w.assignedCount == len(w.nodes) {
			w.allAssignedAt = w.now
		}
	}
}
