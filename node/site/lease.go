package site

import (
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// OwnLease returns the turn that this node has for something, the zero value if it has none.
func (s *Snapshot) OwnLease(kind rollout.Kind) rollout.Lease {
	if lease := s.RolloutState.Leases[string(s.Self)]; lease.Kind == kind {
		return lease
	}
	return rollout.Lease{}
}

// LeasedImage returns the image into which a node restarted in its turn, "" if it did not.
func (s *Snapshot) LeasedImage(id roles.NodeID) string {
	if lease := s.RolloutState.Leases[string(id)]; lease.Started && lease.Kind != rollout.KindConfiguration {
		return lease.Subject.ID
	}
	return ""
}

// holdsActiveLease tells whether a node may restart at any moment, or has not come back since. Who asked for its turn, is alive and
// asks no more has.
func (s *Snapshot) holdsActiveLease(id roles.NodeID, n *nodeState) bool {
	switch lease, has := s.RolloutState.Leases[string(id)]; {
	case !has:
		return false
	case lease.Kind == rollout.KindReboot:
		return !n.health.Alive || !n.facts.RestartRequest.IsZero()
	case lease.Kind == rollout.KindK3sRestart:
		return true
	default:
		return n.facts.CompletedFence != lease.Fence
	}
}
