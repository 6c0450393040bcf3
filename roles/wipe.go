package roles

import "github.com/muster-edge/muster/api/condition"

// DataVersion identifies the Kubernetes data on a node's disk by the epoch and role generation that the node recorded
// before it first started Kubernetes. Epoch is 0 if there is no data.
type DataVersion struct{ Epoch, RoleGeneration int }

// MustWipe reports whether a node must wipe its Kubernetes data, and why: the node was removed, or the data is from a
// superseded epoch or an earlier role generation. Data that is newer than s only means that the replica is behind.
func MustWipe(s State, id NodeID, data DataVersion) (bool, condition.Condition) {
	m, known := s.Member(id)
	switch {
	case data.Epoch == 0:
		return false, condition.Condition{}
	case known && m.Removed:
		return true, condition.WipeAfterRemoval.New()
	case s.Epoch != nil && data.Epoch < s.Epoch.N:
		return true, condition.TypeRecovering.Pending(
			"The node's data is from an earlier cluster (epoch {old}, now {epoch}). It will wipe the data before it joins.",
			"old", data.Epoch, "epoch", s.Epoch.N)
	case data.RoleGeneration < s.RoleGenerations[id].N:
		return true, condition.TypeRoleChanging.Pending(
			"The node has the new role {role}. It will wipe the data of its previous role before it joins.",
			"role", s.Roles[id])
	}
	return false, condition.Condition{}
}
