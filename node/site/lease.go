package site

import (
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// LeaseIn returns the turn that a node has by these decisions, the zero value if it has none. What cannot be read was
// written by a newer version, and changes with it.
func LeaseIn(view decisions.View, id roles.NodeID) rollout.Lease {
	record, _, _ := roles.Read[rollout.State](view, roles.KeyRollout)
	return record.Value.Leases[string(id)]
}

// Turn returns the turn that this node has for something, the zero value if it has none.
func (s *Snapshot) Turn(kind rollout.Kind) rollout.Lease {
	if lease := s.Target.Leases[string(s.Self)]; lease.Kind == kind {
		return lease
	}
	return rollout.Lease{}
}

// Tries returns the image into which a node restarted in its turn, "" if it did not.
func (s *Snapshot) Tries(id roles.NodeID) string {
	if lease := s.Target.Leases[string(id)]; lease.Begun {
		return lease.Image.Digest
	}
	return ""
}

// moves tells whether a node may restart at any moment, or has not come back since. Who asked for its turn, is alive and
// asks no more has.
func (s *Snapshot) moves(id roles.NodeID, n *sight) bool {
	switch lease, has := s.Target.Leases[string(id)]; {
	case !has:
		return false
	case lease.Kind == rollout.ForRestart:
		return !n.health.Alive || n.facts.Wish.Kind != ""
	case lease.Kind == rollout.ForK3s:
		return true
	default:
		return n.facts.Back != lease.Fence
	}
}
