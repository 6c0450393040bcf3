package planner

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/roles"
)

// planReplacement carries on the replacement that is open, or opens one: what was asked for masters first, then for
// those that were lost, then what was asked for others.
func (p *planner) planReplacement() {
	if r := p.State.Replacement; r != nil && mayCallOff(p.State) && (onlyOldHelps(p.Input, *r) || delays(p.Input, *r)) {
		p.decide(roles.CallOffReplacement{Old: r.Old})
	}
	if p.State.Replacement != nil {
		p.continueReplacement(*p.State.Replacement)
		return
	}
	holders := placeHolders(p.State)
	var others []roles.NodeID
	for _, id := range slices.Sorted(maps.Keys(p.State.Requests)) {
		if slices.Contains(holders, id) {
			p.planRequest(id)
		} else {
			others = append(others, id)
		}
	}
	p.planSurplus()
	for _, id := range holders {
		p.superviseMaster(id)
	}
	for _, id := range others {
		p.planRequest(id)
	}
	p.planOpenPlace()
}

func (p *planner) continueReplacement(r roles.Replacement) {
	switch r.Step {
	case roles.StepRemove:
		alone := p.place(r.Old).otherVoter(r.Asked != "")
		switch {
		case p.State.CAHash() == "":
			p.decide(roles.AdvanceReplacement{Old: r.Old})
		case p.Alive(r.Old) && !p.Health[r.Old].Stopped:
			p.wait(r.Old, "it leaves its place (%s): its Kubernetes has to stop first", r.Reason)
		case r.Survivor == "" && alone != "":
			p.decide(roles.NameMember{Old: r.Old, Member: p.Health[r.Old].EtcdMember, Survivor: alone})
		case r.Survivor != "" && !p.Alive(r.Survivor):
			p.wait(r.Old, "it leaves its place (%s), and %s, which alone has etcd's data, is dead: power it on",
				r.Reason, p.State.Shown(r.Survivor))
		default:
			p.wait(r.Old, "it leaves its place (%s): a master takes it out of the cluster", r.Reason)
		}
	case roles.StepRemoved:
		p.giveOn(r)
	case roles.StepJoin:
		p.planRequest(r.Successor)
		if p.State.Replacement.Old == r.Old {
			p.superviseSuccessor(r)
		}
		// Without such a master the successor may never be Ready, or it is that one.
		for _, id := range placeHolders(p.State) {
			if p.Alive(id) && p.Health[id].Damaged {
				p.mendMaster(id)
			}
		}
		if p.Health[r.Successor].EtcdMember != "" {
			return
		}
		for _, id := range placeHolders(p.State) {
			if id != r.Successor && p.SeenDead(id) > 0 && p.Health[id].EtcdMember != "" {
				p.wait(id, "%s cannot join etcd while it is away: power it on, or `muster node remove %s --yes`",
					p.State.Shown(r.Successor), p.State.Shown(id))
			}
		}
	}
}

func (p *planner) giveOn(r roles.Replacement) {
	successor := roles.NodeID("")
	chosen, _ := p.State.Member(r.Successor)
	holders := placeHolders(p.State)
	if slices.Contains(holders, r.Old) && p.State.Policy.HA && len(holders) <= p.State.Policy.Masters() {
		if successor = r.Successor; !fit(p.Input, chosen) {
			successor = p.place(r.Old).successor()
		}
		if successor == "" && !r.Gone {
			successor = r.Old // there is nobody else, and it has lost nothing but its data
		}
	}
	p.decide(roles.GivePlace{Old: r.Old, Successor: successor, Gone: r.Gone, Reason: r.Reason})
}

// surplus returns the master that is to become a worker where a site has more masters than it is to have by now: one that
// is dead, or else the one that came last. It is "" where none is.
func (p *planner) surplus() (last roles.NodeID) {
	if p.State.Replacement != nil || len(placeHolders(p.State)) <= p.State.Policy.Masters() || !p.State.Formed() {
		return ""
	}
	for _, id := range p.State.Holders() {
		if last == "" || p.SeenDead(last) == 0 && (p.State.Epoch == nil || id != p.State.Epoch.Init) {
			last = id
		}
	}
	return last
}

func (p *planner) planSurplus() {
	last, wanted := p.surplus(), count(p.State.Policy.Masters(), "master")
	if last == "" {
		return
	}
	switch why := Refuses(p.Input, last, roles.RequestRemove); {
	case p.place(last).awaitsVote():
		p.wait(last, "it becomes a worker, for the site is to have %s, once the others have a third vote", wanted)
	case why != "":
		p.wait(last, "it is to become a worker, for the site is to have %s: %s", wanted, why)
	default:
		p.decide(roles.OpenReplacement{Replacement: roles.Replacement{
			Old: last, Member: p.Health[last].EtcdMember, Step: roles.StepRemove,
			Reason: fmt.Sprintf("the site has %s now", wanted),
		}})
	}
}

// superviseMaster gives the place of a dead master on, when both views call it dead and nothing is at risk, and else
// says what it waits for.
func (p *planner) superviseMaster(id roles.NodeID) {
	if r := p.State.Replacement; r != nil && (r.Step != roles.StepJoin || r.Successor != id) {
		return
	}
	if p.Alive(id) && p.Health[id].Damaged {
		p.mendMaster(id)
		return
	}
	switch lost, why := p.place(id).loss(); {
	case lost != nil:
		p.decide(roles.OpenReplacement{Replacement: *lost})
	case why != "":
		p.wait(id, "%s", why)
	}
}

// mendMaster has a master whose datastore is damaged join anew, where the others have the data and can decide without it.
// The only master says itself what helps.
func (p *planner) mendMaster(id roles.NodeID) {
	const damaged = "its datastore is damaged"
	tenure := p.State.Tenures[id]
	switch {
	case len(placeHolders(p.State)) == 1 || tenure.Cleared < tenure.N:
	case p.place(id).needed(false) != "":
		p.wait(id, "%s, and it joins anew once the others serve: %s", damaged, noMajority)
	default:
		p.decide(roles.BeginAnew{ID: id, Reason: damaged})
	}
}

func (p *planner) superviseSuccessor(r roles.Replacement) {
	switch {
	case !p.State.IsMember(r.Successor) || !p.State.Roles[r.Successor].IsMaster(), settled(p.Input, r.Successor),
		heldUp(p.Input, r):
		p.decide(roles.CloseReplacement{Old: r.Old})
	case p.SeenDead(r.Successor) > 0:
		p.superviseMaster(r.Successor)
	default:
		p.wait(r.Successor, "it takes the place of %s, and is not a Ready master yet (`muster node replace %s --yes` gives the place to another)",
			p.State.Shown(r.Old), p.State.Shown(r.Successor))
	}
}

// mayCallOff tells whether nothing was done yet that cannot be undone.
func mayCallOff(s roles.State) bool {
	r := s.Replacement
	return r.Step == roles.StepRemove && !r.Begun && r.Survivor == "" && s.CAHash() != ""
}

// silenceGrace is for how long no other master's etcd answers until the one that was to leave is needed again.
const silenceGrace = time.Minute

// onlyOldHelps tells whether no other master's etcd has answered for a while: it can neither remove a member nor do
// without what this one holds.
func onlyOldHelps(in roles.Input, r roles.Replacement) bool {
	h := in.Health[r.Old]
	return in.State.HasEtcd() && h.EtcdMember != "" && in.Alive(r.Old) && h.Stopped &&
		place{in, r.Old}.otherVoter(r.Asked != "") == "" && min(h.EtcdSilentFor, in.Now) >= silenceGrace
}

// delays tells whether masters wait for the end of what a worker was asked that does not stop its Kubernetes.
func delays(in roles.Input, r roles.Replacement) bool {
	// Without an API server a worker that is gone cannot leave either: that comes back with the masters alone.
	down := in.State.HasEtcd() && !etcdServes(in)
	if !in.State.CountsAsWorker(r.Old) || !down && (!in.Alive(r.Old) || in.Health[r.Old].Stopped) {
		return false
	}
	in.State = roles.Apply(in.State, roles.CallOffReplacement{Old: r.Old}) // who is asked to leave is no successor
	return slices.ContainsFunc(placeHolders(in.State), func(id roles.NodeID) bool { return place{in, id}.due() })
}

// etcdServes tells whether the etcd of any master answers and has a leader.
func etcdServes(in roles.Input) bool {
	return slices.ContainsFunc(placeHolders(in.State), func(id roles.NodeID) bool {
		return in.Alive(id) && in.Health[id].EtcdServing
	})
}

// settled tells whether a master is all that a master is: a voter, and Ready.
func settled(in roles.Input, id roles.NodeID) bool {
	return in.Health[id].Votes && (!in.State.Policy.Kubernetes || in.State.CAHash() != "" && whyNotReady(in, id) == "")
}

// heldUp tells whether another master is lost for good while a successor joins. Nobody joins an etcd that misses a
// member, so that one has to go first.
func heldUp(in roles.Input, r roles.Replacement) bool {
	in.State = roles.Apply(in.State, roles.CloseReplacement{Old: r.Old})
	return slices.ContainsFunc(placeHolders(in.State), func(id roles.NodeID) bool {
		return id != r.Successor && in.SeenDead(id) > 0 && place{in, id}.due()
	})
}

// placeHolders are the masters, and the founding ones that never came to have a role: their places are taken too,
// unless they are to be workers.
func placeHolders(s roles.State) []roles.NodeID {
	all := s.Holders()
	for _, id := range slices.Sorted(slices.Values(s.Masters)) {
		m, _ := s.Member(id) // it may never have come to enrol
		if s.Roles[id] == roles.None && !m.Removed && m.StaticRole != roles.Worker && len(all) < s.Policy.Masters() {
			all = append(all, id)
		}
	}
	slices.Sort(all)
	return all
}
