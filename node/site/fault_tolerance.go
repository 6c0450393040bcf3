package site

import (
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// MayStop reports whether the ledger and etcd keep their quorum if a node stops now. Restarts and shutdowns depend on it,
// and [Snapshot.FaultTolerance] counts the same votes. Only a master's status lists the voters.
func (s *Snapshot) MayStop(id roles.NodeID, status ledger.Status) bool {
	if !s.State.Roles[id].IsMaster() {
		return true
	}
	spare := s.spareVotes(id, status)
	for _, other := range s.State.Masters() {
		if other != id && s.IsRestarting(other) && s.masterState(other, status) == masterVoting {
			spare-- // it may be down already, before gossip notices
		}
	}
	return spare >= 0
}

// spareVotes returns by how many votes the site exceeds quorum without one of its masters. A vote counts only with
// current evidence: a tiebreaker's record does not show that its witness is up.
func (s *Snapshot) spareVotes(without roles.NodeID, status ledger.Status) int {
	masters := s.State.Masters()
	votes, tiebreaker := 0, 0
	for _, id := range masters {
		if id == without || s.masterState(id, status) != masterVoting {
			continue
		}
		votes++
		if s.reachesTiebreaker(id) {
			tiebreaker = 1
		}
	}
	quorum := (len(masters)+s.State.TiebreakerVotes())/2 + 1
	return votes + tiebreaker - quorum
}

// masterState is what a master contributes to quorum.
type masterState int

const (
	masterOffline masterState = iota // or shutting down
	masterUnready                    // its Kubernetes does not serve
	masterLagging                    // it lacks a vote or data
	masterVoting
)

func (s *Snapshot) masterState(id roles.NodeID, status ledger.Status) masterState {
	f, live := s.LiveFacts(id)
	isThisNode := func(voter peer.ID) bool { return NodeID(voter) == id }
	votes := !status.Voter || slices.ContainsFunc(status.Voters, isThisNode)
	switch {
	case !live || f.ShutDown:
		return masterOffline
	case s.State.Policy.Kubernetes && !f.Kubernetes.Serving:
		return masterUnready
	case !votes, IsJoiningEtcd(s.State, s.nodes.all()[id].health), s.IsLagging(id):
		return masterLagging
	}
	return masterVoting
}

// reachesTiebreaker reports whether a tiebreaker votes in both etcd and the ledger, and its witness answers a master.
func (s *Snapshot) reachesTiebreaker(id roles.NodeID) bool {
	t := s.State.Tiebreaker
	if !t.IsAssigned() || s.State.HasFormerTiebreaker() {
		return false
	}
	f, _ := s.LiveFacts(id)
	inEtcd := t.Joined || !s.State.UsesEtcd()
	return inEtcd && f.Witness.Tiebreaker == t.N
}

// ExpectsRedundancy reports whether any master may stop once all is healthy, and a promotion that is due has been made.
// That is never so for a sole master, nor for two that get no tiebreaker, so their restarts have nothing to wait for.
func (s *Snapshot) ExpectsRedundancy() bool {
	isRegainingMaster := s.State.IsMasterShort() && s.State.Reassignments.Due.Role.IsMaster()
	hasWitness := s.State.NeedsTiebreaker() || s.State.Tiebreaker.IsAssigned()
	return len(s.State.Masters()) > 2 || hasWitness || isRegainingMaster
}

// FaultTolerance returns which failures of masters the site survives now.
func (s *Snapshot) FaultTolerance(status ledger.Status) api.FaultTolerance {
	masters := s.State.Masters()
	t := api.FaultTolerance{Failures: len(masters), Masters: len(masters)}
	for _, id := range masters {
		t.Failures = min(t.Failures, max(0, 1+s.spareVotes(id, status)))
		switch s.masterState(id, status) {
		case masterUnready:
			t.Unready++
		case masterLagging:
			t.Lagging = s.State.DisplayName(id)
		case masterVoting:
			t.Online++
		}
	}
	if len(masters) == 1 {
		if f, _ := s.Facts(masters[0]); f.Kubernetes.Backup.Node != "" {
			t.BackupNode, t.BackupTime = s.State.DisplayName(f.Kubernetes.Backup.Node), f.Kubernetes.Backup.CreatedAt
		}
	}
	if t.Failures > 0 && s.State.Tiebreaker.IsAssigned() {
		t.Witness = s.State.Tiebreaker.WitnessAddress()
	}
	t.PlainMajority = len(masters) == 2 && s.State.Policy.MasterCount() > 2 && !s.State.Tiebreaker.IsAssigned()
	return t
}

// IsLagging reports whether another master accepts writes that this master does not have.
func (s *Snapshot) IsLagging(id roles.NodeID) bool {
	return slices.ContainsFunc(s.State.Masters(), func(other roles.NodeID) bool {
		f, live := s.LiveFacts(other)
		return other != id && live && f.Kubernetes.Degraded
	})
}
