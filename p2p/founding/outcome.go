package founding

import "slices"

// maxAbortProofs is for how many aborted sites the proof is kept. Without it the
// masters prove the outcome again, by voting.
const maxAbortProofs = 16

// conclude tells everybody what a majority of the masters has decided.
func (m *machine) conclude(a *attempt) {
	g, value, votes := a.Genesis, a.proposal.value, sortedValues(a.proposal.votes)
	if value.Commit {
		c := Certificate{Genesis: g, Promises: value.Promises, Votes: votes}
		m.node.broadcast(g.Founders, message{Kind: kindFounded, Site: g.Site, Certificate: &c})
		delete(m.attempts, g.Site)
		m.onFounded(c)
		return
	}
	proof := abortProof{Genesis: g, Votes: votes}
	m.node.broadcast(g.Founders, message{Kind: kindAborted, Site: g.Site, Abort: &proof})
	m.onAborted(proof)
}

// onFounded takes note of a site: this node is a founder of it, or waits to be let in.
func (m *machine) onFounded(c Certificate) {
	if m.state.Founded != nil || m.state.isAbandoned(c.Genesis.Site) || c.verify(m.node.Verify) != nil {
		return
	}
	if !c.Genesis.IsFounder(m.node.Self) {
		m.otherSite, m.otherSiteAge = c.Genesis.Site, 0
		return
	}
	if c.Incarnation(m.node.Self) != m.node.Incarnation {
		return // promised by a storage that is gone: this one has no part in it (S5)
	}
	m.state.Founded = &c
	delete(m.attempts, c.Genesis.Site)
	m.node.markDirty()
}

// onAborted frees this node from an attempt that can never become a site.
func (m *machine) onAborted(proof abortProof) {
	if proof.verify(m.node.Verify) != nil || len(m.state.Aborted) >= maxAborted {
		return
	}
	site := proof.Genesis.Site
	if a := m.attempts[site]; a != nil && a.Genesis.Digest() != proof.Genesis.Digest() {
		return
	}
	delete(m.attempts, site)
	m.state.Aborted = append(slices.Clip(m.state.Aborted), abortedSite{site, proof.Votes[0].Ballot})
	m.state.Proofs = append(slices.Clip(m.state.Proofs), proof)
	if n := len(m.state.Proofs); n > maxAbortProofs {
		m.state.Proofs = slices.Clone(m.state.Proofs[n-maxAbortProofs:])
	}
	// A pause, so that whoever made this attempt fail can ask first.
	m.discovery.waitTicks = -2 * m.node.Ticks.Retry
	m.node.markDirty()
}

// replyIfDecided tells whoever still works on an attempt what became of it. It returns false for one without an outcome.
func (o *outcomes) replyIfDecided(n *node, from string, msg message) (known bool) {
	aborted := slices.IndexFunc(o.Aborted, func(s abortedSite) bool { return s.Site == msg.Site })
	proof := slices.IndexFunc(o.Proofs, func(p abortProof) bool { return p.Genesis.Site == msg.Site })
	founded := o.Founded != nil && o.Founded.Genesis.Site == msg.Site
	switch {
	case !founded && aborted < 0 && !o.isAbandoned(msg.Site):
		return false
	case from == n.Self:
	case o.isAbandoned(msg.Site):
		if msg.Kind == kindPromiseRequest {
			n.send(from, message{
				Kind: kindRefused, Site: msg.Site, Reason: "was told by an operator to abandon this attempt",
			})
		}
	case founded:
		if msg.Kind != kindFounded {
			n.send(from, message{Kind: kindFounded, Site: msg.Site, Certificate: o.Founded})
		}
	case proof >= 0:
		if msg.Kind != kindAborted && msg.Kind != kindRefused {
			n.send(from, message{Kind: kindAborted, Site: msg.Site, Abort: &o.Proofs[proof]})
		}
	// The proof is forgotten, the outcome is not. A vote for what was chosen
	// can be given again, on any ballot.
	case msg.Kind == kindPromiseRequest:
		n.send(from, message{Kind: kindRefused, Site: msg.Site, Reason: "this attempt was aborted"})
	case msg.Kind == kindPrepare && msg.Genesis.IsMaster(n.Self):
		n.send(from, message{
			Kind: kindPrepared, Site: msg.Site, Ballot: msg.Ballot, Accepted: &acceptance{Ballot: o.Aborted[aborted].Ballot},
		})
	case msg.Kind == kindAccept && msg.Genesis.IsMaster(n.Self) && !msg.Accepted.Commit:
		n.vote(from, *msg.Genesis, *msg.Accepted)
	}
	return true
}

// isAbandoned says whether an operator took this node out of an attempt. It has no
// voice in it any more, and is no founder of what comes of it.
func (o *outcomes) isAbandoned(site string) bool { return slices.Contains(o.Abandoned, site) }
