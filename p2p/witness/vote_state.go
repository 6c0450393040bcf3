package witness

import "slices"

// Log is one of the Raft logs in which a tiebreaker votes.
type Log uint8

const (
	LogLedger Log = iota
	LogEtcd
)

// VoteState is the persistent state of the tiebreaker of two masters, which are named by their node IDs.
type VoteState struct {
	// Revision increases with every change of InSync or Votes.
	Revision uint64 `json:"revision"`
	// Masters never change.
	Masters [2]string `json:"masters"`
	// InSync are the masters that have every acknowledged entry of both logs. No other node is granted anything. It is
	// Masters, or else one master followed by "".
	InSync [2]string `json:"in_sync"`
	// Votes is indexed by [Log].
	Votes [2]Vote `json:"votes"`
	// Invalid is set if the state was rolled back, as when an old disk is restored, so that it may have forgotten a
	// vote. It then grants nothing, and must be replaced by a new vote state.
	Invalid bool `json:"invalid,omitempty"`
	// VIPVersion is the newest known version of the virtual IP's voters; see [VoteStore.LeaseVIP].
	VIPVersion uint64 `json:"vip_version,omitempty"`
}

// Vote is the tiebreaker's state in one log.
type Vote struct {
	// Term is the highest known term, and For the master that has the vote in it.
	Term uint64 `json:"term"`
	For  string `json:"for,omitempty"`
	// Solo means that the only in-sync master may have acknowledged entries of this log that the other lacks.
	Solo bool `json:"solo,omitempty"`
}

// NewVoteState returns the state of a tiebreaker that has not voted yet, so that no entry was acknowledged solo.
func NewVoteState(masters [2]string) VoteState { return VoteState{Masters: masters, InSync: masters} }

// IsInSync reports whether a master may get the tiebreaker's vote, in either log or for the virtual IP.
func (s VoteState) IsInSync(master string) bool {
	return !s.Invalid && master != "" && slices.Contains(s.InSync[:], master)
}

// Op is the operation that a proxy requests.
type Op string

const (
	OpPreVote   Op = "prevote"    // would the candidate get the vote in this term? Changes nothing
	OpVote      Op = "vote"       // request the vote for this term
	OpLead      Op = "lead"       // the candidate leads in this term, and requests the lease
	OpEnterSolo Op = "enter-solo" // the leader shrinks the in-sync set to itself, to continue without the other master
	OpExitSolo  Op = "exit-solo"  // the other master has every entry of this log
)

// Request is one master's request about one log.
type Request struct {
	Op  Op  `json:"op"`
	Log Log `json:"log"`
	// From is the master. A witness takes it from the request's [Credential].
	From string `json:"-"`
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

// Apply returns the state after req, and whether req is granted. leased means that the other master holds the lease of
// the request's log.
//
// A master outside the in-sync set is granted nothing, whatever it claims. Only the master that removed it adds it again.
func (s VoteState) Apply(req Request, leased bool) (VoteState, bool) {
	s.Invalid = s.Invalid || req.Revision > s.Revision
	if !s.IsInSync(req.From) || req.Log > LogEtcd {
		return s, false
	}
	next := s
	vote := &next.Votes[req.Log]
	isLeader := req.Term == vote.Term && req.From == vote.For
	mayLead := req.Term > vote.Term || isLeader
	mayChangeSet := isLeader && req.Revision == s.Revision
	switch {
	case req.Op == OpPreVote:
		return s, req.Term > vote.Term && !leased
	case req.Op == OpVote && mayLead && !leased, req.Op == OpLead && mayLead:
		if isLeader {
			return s, true
		}
		vote.Term = req.Term
		vote.For = req.From
	case req.Op == OpEnterSolo && mayChangeSet:
		// The revision increases even if nothing else changes, to invalidate an OpExitSolo in flight.
		vote.Solo = true
		next.InSync = [2]string{req.From}
	case req.Op == OpExitSolo && mayChangeSet:
		vote.Solo = false
		if !next.Votes[LogLedger].Solo && !next.Votes[LogEtcd].Solo {
			next.InSync = s.Masters
		}
	default:
		return s, false
	}
	next.Revision++
	return next, true
}
