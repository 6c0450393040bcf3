package roles

import (
	"cmp"
	"fmt"
	"slices"
)

// OpenReplacement starts a replacement and deletes the request for it, if any. Requires: no replacement is open, except
// one whose successor is Old.
type OpenReplacement struct{ Replacement }

func (d OpenReplacement) Describe(s State) (NodeID, string) {
	desc := "replacement started"
	if d.RemoveNode {
		desc = "removal started"
	}
	if d.EtcdMember != "" {
		desc += ", etcd member " + d.EtcdMember
	}
	desc += describeSurvivor(s, d.Survivor)
	if d.Successor != "" {
		desc += ", successor " + s.DisplayName(d.Successor)
	}
	return d.Old, fmt.Sprintf("%s (%s)", desc, d.Reason)
}

func (d OpenReplacement) writes(s State) []recordWrite {
	if r := s.Replacement; r != nil && (r.Step != StepJoin || r.Successor != d.Old) {
		return nil
	}
	return []recordWrite{{RequestKey(d.Old), nil}, {KeyReplacement, nil}, {KeyReplacement, &d.Replacement}}
}

// SetEtcdMember records the old node's etcd member if it joined after the replacement was planned, and the survivor if
// etcd had only one other voter. Requires: the replacement of Old is at StepRemove.
type SetEtcdMember struct {
	Old        NodeID
	EtcdMember string
	Survivor   NodeID
}

func (d SetEtcdMember) Describe(s State) (NodeID, string) {
	return d.Old, "identified as etcd member " + d.EtcdMember + describeSurvivor(s, d.Survivor)
}

func (d SetEtcdMember) writes(s State) []recordWrite {
	r, open := s.replacementAt(d.Old, StepRemove)
	if !open {
		return nil
	}
	r.EtcdMember, r.Survivor = d.EtcdMember, cmp.Or(r.Survivor, d.Survivor)
	return []recordWrite{{KeyReplacement, &r}}
}

// BeginRemoval records that a master starts to remove the old node from the cluster. It commits before any action, so
// that a delayed master cannot act on a cancelled replacement. Requires: the replacement of Old is at StepRemove.
type BeginRemoval struct{ Old NodeID }

func (d BeginRemoval) Describe(State) (NodeID, string) { return d.Old, "removing it from the cluster" }

func (d BeginRemoval) writes(s State) []recordWrite {
	r, open := s.replacementAt(d.Old, StepRemove)
	if !open {
		return nil
	}
	r.Started = true
	return []recordWrite{{KeyReplacement, &r}}
}

// CancelReplacement lets the old node keep its role, because the removal cannot proceed without it or a more urgent
// replacement is waiting. The request, if any, stays pending. Requires: the replacement of Old is at StepRemove, has
// not started, and has no survivor.
type CancelReplacement struct{ Old NodeID }

func (d CancelReplacement) Describe(State) (NodeID, string) { return d.Old, "replacement cancelled" }

func (d CancelReplacement) writes(s State) []recordWrite {
	r, open := s.replacementAt(d.Old, StepRemove)
	if !open || r.Started || r.Survivor != "" {
		return nil
	}
	records := []recordWrite{{KeyReplacement, nil}}
	if r.Request != "" && s.IsMember(d.Old) { // it may have been revoked meanwhile
		records = append(records, recordWrite{RequestKey(d.Old), &RequestRecord{Action: r.Request}})
	}
	return records
}

// AdvanceReplacement records that the old node has been removed from the cluster. Requires: the replacement of Old is
// at StepRemove.
type AdvanceReplacement struct{ Old NodeID }

func (d AdvanceReplacement) Describe(State) (NodeID, string) {
	return d.Old, "removed from the cluster"
}

func (d AdvanceReplacement) writes(s State) []recordWrite {
	r, open := s.replacementAt(d.Old, StepRemove)
	if !open {
		return nil
	}
	r.Step = StepRemoved
	return []recordWrite{{KeyReplacement, &r}}
}

// TransferRole atomically demotes or removes the old node and promotes the successor. If the old node is its own
// successor, it keeps its role and rejoins. Requires: the replacement of Old is at StepRemoved, and any other successor
// is a worker.
type TransferRole struct {
	Old, Successor NodeID
	RemoveNode     bool
	Reason         string
}

func (d TransferRole) Describe(s State) (NodeID, string) {
	desc := "assigned role worker"
	switch {
	case d.RemoveNode:
		desc = "removed from the site"
	case d.Successor == d.Old:
		return d.Old, "keeps its role and rejoins the cluster"
	}
	if d.Successor != "" {
		desc += ", replaced by " + s.DisplayName(d.Successor)
	}
	return d.Old, desc
}

func (d TransferRole) writes(s State) []recordWrite {
	r, open := s.replacementAt(d.Old, StepRemoved)
	if !open || r.RemoveNode != d.RemoveNode {
		return nil
	}
	role := s.Roles[d.Old]
	if d.Successor == d.Old {
		if !role.IsMaster() {
			return []recordWrite{{KeyReplacement, nil}}
		}
		return []recordWrite{s.roleChange(d.Old, role, d.Reason), {KeyReplacement, nil}}
	}
	if d.Successor != "" && !s.canPromote(d.Successor, d.Old) {
		return nil
	}
	var records []recordWrite
	switch {
	case d.RemoveNode:
		generation := s.RoleGenerations[d.Old]
		removed := Removed{Reason: d.Reason, Role: role, RoleGeneration: generation.N - generation.Renames, Name: s.Names[d.Old]}
		records = []recordWrite{{RoleKey(d.Old), nil}, {NameKey(d.Old), nil}, {RemovedKey(d.Old), &removed}}
	case role != Worker && (s.IsMember(d.Old) || slices.Contains(s.FoundingMasters, d.Old)): // it may have been revoked meanwhile
		records = []recordWrite{s.roleChange(d.Old, Worker, d.Reason)}
	}
	if d.Successor == "" {
		return append(records, recordWrite{KeyReplacement, nil})
	}
	joins := Replacement{
		Old: d.Old, EtcdMember: r.EtcdMember, Survivor: r.Survivor, Successor: d.Successor,
		Step: StepJoin, RemoveNode: d.RemoveNode, Reason: d.Reason,
	}
	// Recreate the record. Fields that a newer version added describe the old master, not the successor.
	return append(records, s.roleChange(d.Successor, MasterHA, d.Reason), recordWrite{KeyReplacement, nil},
		recordWrite{KeyReplacement, &joins})
}

// RejoinMaster makes a master with a corrupt datastore wipe its Kubernetes data and rejoin in the same role, once the
// masters have deleted it from the cluster. Requires: it is a master and is not being replaced.
type RejoinMaster struct {
	ID     NodeID
	Reason string
}

func (d RejoinMaster) Describe(State) (NodeID, string) {
	return d.ID, fmt.Sprintf("keeps its role and rejoins the cluster (%s)", d.Reason)
}

func (d RejoinMaster) writes(s State) []recordWrite {
	if !s.IsMember(d.ID) || !s.Roles[d.ID].IsMaster() || s.Replacement.Stops(d.ID) {
		return nil
	}
	return []recordWrite{s.roleChange(d.ID, s.Roles[d.ID], d.Reason)}
}

// CloseReplacement completes a replacement. Requires: the replacement of Old is at StepJoin.
type CloseReplacement struct{ Old NodeID }

func (d CloseReplacement) Describe(State) (NodeID, string) { return d.Old, "replacement finished" }

func (d CloseReplacement) writes(s State) []recordWrite {
	if _, open := s.replacementAt(d.Old, StepJoin); !open {
		return nil
	}
	return []recordWrite{{KeyReplacement, nil}}
}

// Promote promotes a worker to fill a master vacancy. Requires: the node is a worker, there is a vacancy, and no
// replacement is in progress.
type Promote struct {
	ID     NodeID
	Reason string
}

func (d Promote) Describe(State) (NodeID, string) {
	return d.ID, fmt.Sprintf("assigned role %s, previously %s (%s)", MasterHA, Worker, d.Reason)
}

func (d Promote) writes(s State) []recordWrite {
	if s.Replacement != nil || !s.canPromote(d.ID, "") {
		return nil
	}
	return []recordWrite{s.roleChange(d.ID, MasterHA, d.Reason)}
}

// canPromote reports whether id is a worker and there is a master vacancy. The master given as leaving, if any, is not
// counted.
func (s State) canPromote(id, leaving NodeID) bool {
	return s.IsMember(id) && s.Roles[id] == Worker && s.countMastersExcept(leaving) < s.Policy.MasterCount()
}

// DropRequest deletes an obsolete request.
type DropRequest struct{ ID NodeID }

func (d DropRequest) Describe(State) (NodeID, string) { return d.ID, "request closed" }
func (d DropRequest) writes(State) []recordWrite      { return []recordWrite{{RequestKey(d.ID), nil}} }

// describeSurvivor returns the description suffix for a survivor, or "" for none.
func describeSurvivor(s State, survivor NodeID) string {
	if survivor == "" {
		return ""
	}
	return ", etcd continues with " + s.DisplayName(survivor) + " as its only member"
}

// replacementAt returns the replacement of a node if it is at that step.
func (s State) replacementAt(old NodeID, at ReplacementStep) (Replacement, bool) {
	if s.Replacement == nil || s.Replacement.Old != old || s.Replacement.Step != at {
		return Replacement{}, false
	}
	return *s.Replacement, true
}

// roleChange returns the role record that starts a node's next role generation.
func (s State) roleChange(id NodeID, role Role, reason string) recordWrite {
	return s.nextRoleGeneration(id).write(id, role, reason)
}

// countMastersExcept returns the number of masters other than id, which may be empty.
func (s State) countMastersExcept(id NodeID) int {
	return len(slices.DeleteFunc(s.Masters(), func(master NodeID) bool { return master == id }))
}

// nextRoleGeneration returns a node's next role generation. If there is no cluster yet, there is nothing to clean up,
// so it is marked as cleared.
func (s State) nextRoleGeneration(id NodeID) RoleGeneration {
	generation := s.RoleGenerations[id]
	generation.N++
	if s.CAHash() == "" {
		generation.Cleared = generation.N
	}
	return generation
}

// IsFormed reports whether the control plane has formed and may hold user data. It is true for a site without
// Kubernetes.
func (s State) IsFormed() bool {
	return !s.Policy.Kubernetes || (s.Epoch != nil && s.Epoch.Formed)
}

// UsesEtcd reports whether the masters use embedded etcd, or will once the cluster is initialised.
func (s State) UsesEtcd() bool { return s.Policy.UsesEtcd() && !s.IsMigratingToEtcd() }

// HasEtcd reports whether an etcd cluster has been initialised.
func (s State) HasEtcd() bool { return s.UsesEtcd() && s.CAHash() != "" }

// IsMigratingToEtcd reports whether the only master of a formerly non-HA site has yet to migrate from SQLite to etcd.
func (s State) IsMigratingToEtcd() bool {
	return s.Policy.UsesEtcd() && slices.ContainsFunc(s.Masters(), func(id NodeID) bool { return s.Roles[id] == Master })
}
