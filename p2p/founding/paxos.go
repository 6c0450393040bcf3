package founding

import (
	"maps"
	"slices"
)

// onBallot answers, as a master, whoever prepares a ballot or wants a vote on it.
func (m *machine) onBallot(from string, msg message) {
	g, owner := *msg.Genesis, msg.Ballot.By
	if msg.Ballot.Round == 0 {
		owner = g.Proposer
	}
	if owner != from || !g.IsFounder(from) || !g.IsMaster(m.node.Self) {
		return
	}
	if msg.Kind == kindPrepare && msg.Ballot.Round == 0 {
		return
	}
	if msg.Kind == kindAccept && !msg.Accepted.isValid(g, m.node.Verify) {
		return
	}
	a := m.attempts[g.Site]
	if a == nil {
		if len(m.attempts) >= maxAttempts || msg.Ballot.Round > maxRoundJump {
			return
		}
		a = newAttempt(m.node, attemptState{Genesis: g})
		m.attempts[g.Site] = a
	}
	if a.Genesis.Digest() == g.Digest() && a.isPlausible(msg.Ballot) {
		a.handleBallot(from, msg)
	}
}

// isValid says whether a master may vote for that: to commit takes all promises.
func (v acceptance) isValid(g Genesis, check verifier) bool {
	if !v.Commit {
		return v.Ballot.Round > 0
	}
	return Certificate{Genesis: g, Promises: v.Promises}.verifyPromises(check) == nil
}

func (n *node) vote(to string, g Genesis, value acceptance) {
	v := Vote{Site: g.Site, GenesisDigest: g.Digest(), Master: n.Self, Ballot: value.Ballot, Commit: value.Commit}
	v.Signature = n.sign(voteContext, v.signedBytes())
	n.send(to, message{Kind: kindVoted, Site: g.Site, Vote: &v})
}

// onResponse takes what is said about an attempt that this node knows.
func (m *machine) onResponse(from string, msg message) {
	a := m.attempts[msg.Site]
	if a == nil {
		return
	}
	if a.handleResponse(from, msg) {
		m.conclude(a)
	}
	if msg.Certificate != nil && a.Genesis.IsFounder(from) {
		m.onFounded(*msg.Certificate)
	}
}

// proposal is this node's try to bring an attempt to its outcome, on a ballot of its own.
type proposal struct {
	ballot   Ballot
	voting   bool                   // false: preparing
	prepared map[string]*acceptance // master -> how it voted last, nil if it did not
	value    acceptance
	votes    map[string]Vote
}

func newProposal(b Ballot) *proposal {
	return &proposal{ballot: b, prepared: make(map[string]*acceptance), votes: make(map[string]Vote)}
}

// lastVote returns the vote on the highest ballot: it may have been chosen.
func (p *proposal) lastVote() (last *acceptance) {
	for _, vote := range p.prepared {
		if vote != nil && (last == nil || last.Ballot.less(vote.Ballot)) {
			last = vote
		}
	}
	return last
}

// startVoting asks the masters for their votes on that outcome.
func (p *proposal) startVoting(n *node, g Genesis, commit bool, promises []Promise) {
	p.voting = true
	p.value = acceptance{Ballot: p.ballot, Commit: commit, Promises: promises}
	p.sendRequests(n, g)
}

// sendRequests asks those masters that have not answered on this ballot.
func (p *proposal) sendRequests(n *node, g Genesis) {
	for _, id := range g.Masters {
		if !n.alive[id] {
			continue
		}
		if _, ok := p.prepared[id]; !p.voting && !ok {
			n.send(id, message{Kind: kindPrepare, Site: g.Site, Genesis: &g, Ballot: p.ballot})
		}
		if _, ok := p.votes[id]; p.voting && !ok {
			value := p.value
			n.send(id, message{Kind: kindAccept, Site: g.Site, Genesis: &g, Ballot: p.ballot, Accepted: &value})
		}
	}
}

// recordVote counts a master's vote, and tells whether a majority has decided with it.
func (p *proposal) recordVote(n *node, g Genesis, from string, v Vote) (decided bool) {
	requested := p.voting && v.Ballot == p.ballot && v.Commit == p.value.Commit
	if !requested || v.Master != from || verifyVote(g, v, n.Verify) != nil {
		return false
	}
	p.votes[from] = v
	return len(p.votes) >= g.quorum()
}

func sortedValues[V any](m map[string]V) []V {
	out := make([]V, 0, len(m))
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[k])
	}
	return out
}
