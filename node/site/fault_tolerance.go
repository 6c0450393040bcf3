package site

import (
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// FaultTolerance returns which failures of masters the site survives now. Only a master's status lists the voters.
func (s *Snapshot) FaultTolerance(status ledger.Status) api.FaultTolerance {
	masters := s.State.Masters()
	t := api.FaultTolerance{Masters: len(masters)}
	for _, id := range masters {
		f, live := s.LiveFacts(id)
		if !live || f.ShutDown {
			continue
		}
		if s.State.Policy.Kubernetes && !f.Kubernetes.Serving {
			t.Unready++
			continue
		}
		isThisNode := func(voter peer.ID) bool { return NodeID(voter) == id }
		votes := !status.Voter || slices.ContainsFunc(status.Voters, isThisNode)
		if !votes || IsJoiningEtcd(s.State, s.nodes.all()[id].health) || s.IsLagging(id) {
			t.Lagging = s.State.DisplayName(id)
		} else {
			t.Online++
		}
	}
	if len(masters) == 1 {
		if f, _ := s.Facts(masters[0]); f.Kubernetes.Backup.Node != "" {
			t.BackupNode, t.BackupTime = s.State.DisplayName(f.Kubernetes.Backup.Node), f.Kubernetes.Backup.CreatedAt
		}
		return t
	}
	tiebreakers := 0
	if s.hasActiveTiebreaker(status) {
		tiebreakers = 1
	}
	quorum := (len(masters)+tiebreakers)/2 + 1
	t.Failures = max(0, t.Online+tiebreakers-quorum)
	if t.Failures > 0 && tiebreakers > 0 {
		t.Witness = s.State.Tiebreaker.WitnessAddress()
	}
	t.PlainMajority = len(masters) == 2 && s.State.Policy.MasterCount() > 2 && tiebreakers == 0
	return t
}

// hasActiveTiebreaker reports whether a tiebreaker votes in both etcd and the ledger.
func (s *Snapshot) hasActiveTiebreaker(status ledger.Status) bool {
	t := s.State.Tiebreaker
	if !t.IsAssigned() || s.State.HasFormerTiebreaker() {
		return false
	}
	inEtcd := t.Joined || !s.State.UsesEtcd()
	inLedger := !status.Voter || (status.TiebreakerVotes && status.Tiebreaker == t.N)
	return inEtcd && inLedger
}

// IsLagging reports whether another master accepts writes that this master does not have.
func (s *Snapshot) IsLagging(id roles.NodeID) bool {
	return slices.ContainsFunc(s.State.Masters(), func(other roles.NodeID) bool {
		f, live := s.LiveFacts(other)
		return other != id && live && f.Kubernetes.Degraded
	})
}
