package witness

// VoteState is what a voter without a log has promised. The zero VoteState has promised nothing. Candidates are numbers that
// the voters give themselves, never 0.
type VoteState struct {
	// Revision counts how often the ballot changed.
	Revision uint64 `json:"revision"`
	// Term is the newest term of which the ballot knows, and OpVote the candidate who has the vote in it.
	Term uint64 `json:"term"`
	Vote uint64 `json:"vote"`
	// SoloVoter is the candidate that writes without the other machine. Only that candidate has all that was acknowledged, so
	// nobody else gets the vote. 0: both machines have everything.
	SoloVoter uint64 `json:"solo_voter,omitempty"`
	// Invalid: the ballot had promised more than it knows, because an old file came back. It grants nothing any more, and a
	// new ballot has to take its place.
	Invalid bool `json:"invalid,omitempty"`
}

// Op is what a speaker wants of the ballot.
type Op string

const (
	OpPreVote   Op = "prevote"    // would the candidate get the vote in this term? Changes nothing
	OpVote      Op = "vote"       // the vote of this term
	OpLead      Op = "lead"       // the candidate leads in this term, and wants the lease
	OpEnterSolo Op = "enter-solo" // the other machine is away: the candidate wants to go on without it
	OpExitSolo  Op = "exit-solo"  // the other machine has everything again
)

// Request is what one of the two voters asks of the ballot.
type Request struct {
	Op   Op     `json:"op"`
	From uint64 `json:"from"`
	Term uint64 `json:"term"`
	// Revision is the highest that the speaker has seen. Alone and OpExitSolo count only when nothing changed since: a
	// question that arrives late or twice must not undo what came after it.
	Revision uint64 `json:"revision"`
}

// Response is the ballot after the question, and whether the ballot granted it.
type Response struct {
	Granted bool `json:"granted"`
	VoteState
}

// Apply returns what becomes of the ballot by a question, and whether the question is granted. Leased says that another
// candidate has the lease.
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
		// A leader of a newer term has the vote of the other machine, for the ballot gave none. That machine votes for
		// nobody who lacks an entry that it has. So if it was alone, the new leader has everything, and nobody is alone any
		// more. A leader that was alone itself stays so: the machine that elected it may still lack entries.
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
			next.Revision++ // also where nothing else changes: an OpExitSolo on its way is void now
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
