package roles

import (
	"fmt"

	"github.com/muster-edge/muster/api/condition"
)

// CanStart reports whether a node may start Kubernetes in its role, and if not, what it waits for. It reads
// decisions only, so a node asks it of its own copy: an old copy can say no for too long, but never yes too early,
// except to the init master of an epoch that was superseded meanwhile. That one's CA hash is then refused, and it
// wipes (see MustWipe).
func CanStart(s State, id NodeID) (bool, condition.Condition) {
	m, known := s.Member(id)
	role := s.Roles[id]
	_, addressed := s.Addresses[id]
	switch {
	case !known:
		return false, condition.Untyped.New("text", "it is not a member of the site")
	case m.Removed:
		return false, condition.Untyped.New("text", "it was removed from the site")
	case !s.Policy.Kubernetes:
		return false, condition.Untyped.New("text", "Kubernetes is switched off (k3s.enabled: false)")
	case !addressed:
		return false, condition.Untyped.New("text", "it has no address yet")
	case s.Names[id] == "":
		return false, condition.Untyped.New("text", "it has no name yet")
	case role == None:
		return false, condition.Untyped.New("text", "it has no role yet")
	case s.Replacement != nil && s.Replacement.Old == id && s.Replacement.Step != StepJoin:
		return false, condition.Untyped.New("text", "it is being replaced: "+s.Replacement.Reason)
	case role.IsMaster() && s.Restore.InProgress() && (s.Restore.Node != id || s.Restore.Step == RestoreCancelling):
		return false, condition.Untyped.New("text", fmt.Sprintf("the cluster goes back to the snapshot %s of %s: %s",
			s.Restore.Snapshot, s.DisplayName(s.Restore.Node), s.Restore.Reason))
	case s.Epoch == nil:
		return false, condition.Untyped.New("text", "no master was told to initialise the cluster yet")
	}

	initialises := s.Epoch.Init == id
	generation := s.RoleGenerations[id]
	switch {
	case generation.Cleared < generation.N && !(s.Restore.InProgress() && s.Restore.Node == id): // that one joins nobody
		return false, condition.Untyped.New("text", fmt.Sprintf("it became %s, and the masters have yet to forget what it was in the cluster", role))
	case s.Epoch.CAHash != "" && (role == MasterHA || role == Worker):
		return true, condition.Condition{}
	case initialises && (role == MasterInit || role == Master):
		return true, condition.Condition{}
	case initialises:
		return false, condition.Untyped.New("text", fmt.Sprintf(
			"it is to initialise the cluster (epoch %d), but is %s until its role is decided anew", s.Epoch.N, role))
	case role == MasterInit || role == Master:
		return false, condition.Untyped.New("text", fmt.Sprintf("%s initialises the cluster now (epoch %d)", s.DisplayName(s.Epoch.Init), s.Epoch.N))
	case s.Epoch.CAHash == "":
		return false, condition.Untyped.New("text", fmt.Sprintf("the cluster is not initialised: %s has not committed its CA hash (epoch %d)",
			s.DisplayName(s.Epoch.Init), s.Epoch.N))
	default:
		return true, condition.Condition{}
	}
}

// DataMarker says what the Kubernetes data on a node's disk is of: the epoch that it noted before it first started
// Kubernetes, 0 for no data, and its tenure then.
type DataMarker struct{ Epoch, RoleGeneration int }

// MustWipe reports whether the Kubernetes data that a node holds belongs to an epoch that the site has given up, or
// to what the node was before it was replaced or promoted, and why. Data that is newer than the state only means
// that the copy is behind.
func MustWipe(s State, id NodeID, data DataMarker) (bool, condition.Condition) {
	m, known := s.Member(id)
	switch {
	case data.Epoch == 0:
		return false, condition.Condition{}
	case known && m.Removed:
		return true, condition.Untyped.New("text", "it was removed from the site: it wipes what ties it to the cluster")
	case s.Epoch != nil && data.Epoch < s.Epoch.N:
		return true, condition.Untyped.New("text", fmt.Sprintf("its data is of cluster epoch %d, which epoch %d superseded: it wipes before it joins",
			data.Epoch, s.Epoch.N))
	case data.RoleGeneration < s.RoleGenerations[id].N:
		return true, condition.Untyped.New("text", fmt.Sprintf("it is %s now, and its data is of what it was before: it wipes before it joins",
			s.Roles[id]))
	}
	return false, condition.Condition{}
}
