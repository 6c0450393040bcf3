package site

import (
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// OwnLease returns this node's restart lease of the given kind, or the zero value.
func (s *Snapshot) OwnLease(kind rollout.Kind) rollout.Lease {
	if lease := s.RolloutState.Leases[string(s.Self)]; lease.Kind == kind {
		return lease
	}
	return rollout.Lease{}
}

// LeasedImage returns the image into which a node rebooted under its lease, or "" if there is none.
func (s *Snapshot) LeasedImage(id roles.NodeID) string {
	if lease := s.RolloutState.Leases[string(id)]; lease.Started && lease.Kind != rollout.KindConfiguration {
		return lease.Subject.ID
	}
	return ""
}

// holdsActiveLease reports whether a node may restart at any moment, or has not returned from its restart. After a
// requested reboot, a node has returned once it is online and has cleared its request.
func (s *Snapshot) holdsActiveLease(id roles.NodeID, n *nodeState) bool {
	switch lease, has := s.RolloutState.Leases[string(id)]; {
	case !has:
		return false
	case lease.Kind == rollout.KindReboot:
		return !n.health.Alive || !n.facts.RestartRequest.IsZero()
	case lease.Kind == rollout.KindK3sRestart, lease.Kind == rollout.KindReassignment:
		return true
	default:
		return n.facts.CompletedFence != lease.Fence
	}
}

// IsRestarting reports whether a member has committed to a restart under a lease, and has not returned from it. A lease
// that has not started explains no absence, and a drain or a hook can keep it so for hours.
func (s *Snapshot) IsRestarting(id roles.NodeID) bool {
	n, known := s.nodes.all()[id]
	return known && n.health.HoldsLease && s.RolloutState.Leases[string(id)].Started
}
