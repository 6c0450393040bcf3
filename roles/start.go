package roles

import "github.com/muster-edge/muster/api/condition"

// CanStart reports whether a node may start Kubernetes in its role, and if not, what it waits for. It reads only
// committed state, so a node can call it on its own replica. A stale replica may delay a start but never allows one too
// early, except on the init master of a superseded epoch. That master's CA hash is then refused, and it wipes its data
// (see MustWipe).
func CanStart(s State, id NodeID) (bool, condition.Condition) {
	m, known := s.Member(id)
	role := s.Roles[id]
	_, addressed := s.Addresses[id]
	switch {
	case !known: // a removed member stays known
		return false, condition.DecisionPending.New("decisions", "enrolment")
	case m.Removed:
		return false, condition.NodeRemoved.New()
	case !s.Policy.Kubernetes:
		return false, condition.TypeKubernetesNotReady.Warning("Kubernetes is disabled (k3s.enabled: false).")
	case !addressed:
		return false, condition.DecisionPending.New("decisions", "address")
	case s.Names[id] == "":
		return false, condition.DecisionPending.New("decisions", "name")
	case role == None:
		return false, condition.DecisionPending.New("decisions", "role")
	case s.Replacement.Stops(id):
		return false, condition.TypeRoleChanging.Pending(
			"Kubernetes does not run on the node, because it is being replaced ({reason}).", "reason", s.Replacement.Reason)
	case role.IsMaster() && s.Restore.stops(id):
		return false, condition.TypeRecovering.Pending("Kubernetes does not run on the node, "+
			"because the cluster is being restored from snapshot {snapshot} on {@master} ({reason}).",
			"snapshot", s.Restore.Snapshot, "master", s.Restore.Node, "reason", s.Restore.Reason)
	case s.Epoch == nil:
		return false, condition.EpochPending.New()
	}

	initialises := s.Epoch.Init == id
	generation := s.RoleGenerations[id]
	switch {
	case generation.IsPending() && !(s.Restore.InProgress() && s.Restore.Node == id): // the restoring master joins no cluster
		return false, condition.TypeRoleChanging.Pending("The node has the new role {role}. "+
			"It will start Kubernetes once the masters have removed its old state from the cluster.", "role", role)
	case s.Epoch.CAHash != "" && (role == MasterHA || role == Worker):
		return true, condition.Condition{}
	case initialises && (role == MasterInit || role == Master):
		return true, condition.Condition{}
	case initialises:
		return false, condition.TypeSiteForming.Pending(
			"The node is chosen to initialise the cluster (epoch {epoch}), but still has the role {role}.",
			"epoch", s.Epoch.N, "role", role)
	case role == MasterInit || role == Master:
		return false, condition.TypeSiteForming.Pending("{@master} has taken over initialising the cluster (epoch {epoch}).",
			"master", s.Epoch.Init, "epoch", s.Epoch.N)
	case s.Epoch.CAHash == "":
		return false, condition.TypeSiteForming.Pending(
			"Waiting for {@master} to initialise the cluster and publish its CA hash (epoch {epoch}).",
			"master", s.Epoch.Init, "epoch", s.Epoch.N)
	default:
		return true, condition.Condition{}
	}
}
