package witness

// VoteState is the persistent state of a voter without a log. The zero value has not voted. Candidates are identified
// by non-zero IDs that the voters choose.
type VoteState struct {
	// Revision increases with every change.
	Revision uint64 `json:"revision"`
	// Term is the highest known term, and Vote the candidate that has the vote in it.
	Term uint64 `json:"term"`
	Vote uint64 `json:"vote"`
	// SoloVoter is the candidate that commits without the other machine. Only it has all acknowledged entries, so no
	// other candidate gets the vote. 0 means that both machines have all entries.
	SoloVoter uint64 `json:"solo_voter,omitempty"`
	// Invalid is set if the state was rolled back, as when an old disk is restored, so that it may have forgotten a
	// vote. It then grants nothing, and must be replaced by a new vote state.
	Invalid bool `json:"invalid,omitempty"`
	// VIPVersion is the newest known version of the virtual IP's voters; see [VoteStore.LeaseVIP].
	VIPVersion uint64 `json:"vip_version,omitempty"`
}

// Op is the operation that a proxy requests.
type Op string

const (
	OpPreVote   Op = "prevote"    // would the candidate get the vote in this term? Changes nothing
	OpVote      Op = "vote"       // request the vote for this term
	OpLead      Op = "lead"       // the candidate leads in this term, and requests the lease
	OpEnterSolo Op = "enter-solo" // the candidate wants to continue without the other machine
	OpExitSolo  Op = "exit-solo"  // the other machine has caught up
)

// Request is one voter's request to the vote state.
type Request struct {
	Op   Op     `json:"op"`
	From uint64 `json:"from"`
	Term uint64 `json:"term"`
	// Revision is the highest revision that the proxy has seen. OpEnterSolo and OpExitSolo are granted only at the
	// current revision, so that a late or duplicate request cannot undo a later one.
	Revision uint64 `json:"revision"`
}

// Response holds the vote state after a request, and whether the request was granted.
type Response struct {
	Granted bool `json:"granted"`
	VoteState
}

// Apply returns the state after req, and whether req is granted. leased means that another candidate holds the lease.
func (s VoteState) Apply(req Request, leased bool) (VoteState, bool) {
	if s.Invalid || req.Revision > s.Revision {
		s.Invalid = true
		return s, false
	}
	next, granted := s, false
	if req.From == 0 {
		return s, false
	}
	eligible := s.SoloVoter == 0 || s.SoloVoter == req.From
	isLeader := req.Term == s.Term && req.From == s.Vote
	mayLead := req.Term > s.Term || isLeader
	switch req.Op {
	case OpPreVote:
		granted = req.Term > s.Term && eligible && !leased
	case OpVote:
		if granted = mayLead && eligible && !leased; granted {
			next.Term, next.Vote = req.Term, req.From
		}
	case OpLead:
		// The witness did not vote in the newer term, so the other machine must have elected this leader. A machine
		// votes only for a candidate that has all of its entries. If the other machine was the solo voter, the new
		// leader therefore has every entry, and solo mode ends. If the new leader was itself the solo voter, solo mode
		// continues, because the other machine may still lack entries.
		if req.Term > s.Term {
			next.Term, next.Vote = req.Term, req.From
			if s.SoloVoter != req.From {
				next.SoloVoter = 0
			}
		}
		granted = mayLead
	case OpEnterSolo:
		if granted = isLeader && eligible && req.Revision == s.Revision; granted {
			next.SoloVoter = req.From
			next.Revision++ // even if nothing else changes, to invalidate an OpExitSolo in flight
			return next, true
		}
	case OpExitSolo:
		if granted = isLeader && eligible && req.Revision == s.Revision; granted {
			next.SoloVoter = 0
		}
	}
	if next != s {
		next.Revision++
	}
	return next, granted
}
