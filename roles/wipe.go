package roles

import "github.com/muster-edge/muster/api/condition"

// DataVersion says what the Kubernetes data on a node's disk is of: the epoch that it noted before it first started
// Kubernetes, 0 for no data, and its tenure then.
type DataVersion struct{ Epoch, RoleGeneration int }

// MustWipe reports whether the Kubernetes data that a node holds belongs to an epoch that the site has given up, or
// to what the node was before it was replaced or promoted, and why. Data that is newer than the state only means
// that the copy is behind.
func MustWipe(s State, id NodeID, data DataVersion) (bool, condition.Condition) {
	m, known := s.Member(id)
	switch {
	case data.Epoch == 0:
		return false, condition.Condition{}
	case known && m.Removed:
		return true, condition.WipeAfterRemoval.New()
	case s.Epoch != nil && data.Epoch < s.Epoch.N:
		return true, condition.WipeAfterNewEpoch.New("old", data.Epoch, "epoch", s.Epoch.N)
	case data.RoleGeneration < s.RoleGenerations[id].N:
		return true, condition.WipeAfterRoleChange.New("role", s.Roles[id])
	}
	return false, condition.Condition{}
}
