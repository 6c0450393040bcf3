package roles

import (
	"cmp"
	"fmt"
	"slices"
)

// OpenReplacement begins a replacement, and answers the request for it if there is one.
// Requires: no replacement is open but one whose successor is Old.
type OpenReplacement struct{ Replacement }

func (d OpenReplacement) Describe(s State) (NodeID, string) {
	desc := "is replaced"
	if d.RemoveNode {
		desc = "is removed"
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

// SetEtcdMember says which etcd member the old node is, when it came to be one after the replacement was planned, and who
// goes on alone if only one other was. Requires: the replacement of Old is at StepRemove.
type SetEtcdMember struct {
	Old        NodeID
	EtcdMember string
	Survivor   NodeID
}

func (d SetEtcdMember) Describe(s State) (NodeID, string) {
	return d.Old, "is etcd member " + d.EtcdMember + describeSurvivor(s, d.Survivor)
}

func (d SetEtcdMember) writes(s State) []recordWrite {
	r, open := s.replacementAt(d.Old, StepRemove)
	if !open {
		return nil
	}
	r.EtcdMember, r.Survivor = d.EtcdMember, cmp.Or(r.Survivor, d.Survivor)
	return []recordWrite{{KeyReplacement, &r}}
}

// BeginRemoval says that a master now takes the old node out of the cluster. It comes before the first thing that
// is done, so that a master which is late does nothing to a node that kept its place. Requires: the replacement of
// Old is at StepRemove.
type BeginRemoval struct{ Old NodeID }

func (d BeginRemoval) Describe(State) (NodeID, string) { return d.Old, "is taken out of the cluster" }

func (d BeginRemoval) writes(s State) []recordWrite {
	r, open := s.replacementAt(d.Old, StepRemove)
	if !open {
		return nil
	}
	r.Started = true
	return []recordWrite{{KeyReplacement, &r}}
}

// CancelReplacement leaves the old node its place: without it the removal cannot go on, or something graver waits for
// its end. What was asked stays asked. Requires: the replacement of Old is at StepRemove, the removal has not begun,
// and nobody goes on alone.
type CancelReplacement struct{ Old NodeID }

func (d CancelReplacement) Describe(State) (NodeID, string) { return d.Old, "keeps its place" }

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

// AdvanceReplacement says that the old node is out of the cluster.
// Requires: the replacement of Old is at StepRemove.
type AdvanceReplacement struct{ Old NodeID }

func (d AdvanceReplacement) Describe(State) (NodeID, string) { return d.Old, "is out of the cluster" }

func (d AdvanceReplacement) writes(s State) []recordWrite {
	r, open := s.replacementAt(d.Old, StepRemove)
	if !open {
		return nil
	}
	r.Step = StepRemoved
	return []recordWrite{{KeyReplacement, &r}}
}

// TransferRole makes the old node a worker, or no member, and the successor a master, at once. An old node that is its own
// successor keeps its place, and begins it anew.
// Requires: the replacement of Old is at StepRemoved, and another successor is a worker.
type TransferRole struct {
	Old, Successor NodeID
	RemoveNode     bool
	Reason         string
}

func (d TransferRole) Describe(s State) (NodeID, string) {
	desc := "role worker"
	switch {
	case d.RemoveNode:
		desc = "no member any more"
	case d.Successor == d.Old:
		return d.Old, "keeps its place, and begins it anew"
	}
	if d.Successor != "" {
		desc += ", its place goes to " + s.DisplayName(d.Successor)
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
		removed := Removed{Reason: d.Reason, Role: role, RoleGeneration: s.RoleGenerations[d.Old].N, Name: s.Names[d.Old]}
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
	// Begin the record anew. A newer version may have added fields about the old place, which say nothing of the new one.
	return append(records, s.roleChange(d.Successor, MasterHA, d.Reason), recordWrite{KeyReplacement, nil},
		recordWrite{KeyReplacement, &joins})
}

// RejoinMaster has a master keep its place and lose its copy of Kubernetes's data, which is damaged. It wipes what is left,
// the masters forget what it was in the cluster, and it joins. Requires: it is a master, and does not leave its place.
type RejoinMaster struct {
	ID     NodeID
	Reason string
}

func (d RejoinMaster) Describe(State) (NodeID, string) {
	return d.ID, fmt.Sprintf("keeps its place, and begins it anew (%s)", d.Reason)
}

func (d RejoinMaster) writes(s State) []recordWrite {
	if !s.IsMember(d.ID) || !s.Roles[d.ID].IsMaster() || s.Replacement.Stops(d.ID) {
		return nil
	}
	return []recordWrite{s.roleChange(d.ID, s.Roles[d.ID], d.Reason)}
}

// CloseReplacement ends a replacement.
// Requires: it is that of Old, and at StepJoin.
type CloseReplacement struct{ Old NodeID }

func (d CloseReplacement) Describe(State) (NodeID, string) { return d.Old, "replacement finished" }

func (d CloseReplacement) writes(s State) []recordWrite {
	if _, open := s.replacementAt(d.Old, StepJoin); !open {
		return nil
	}
	return []recordWrite{{KeyReplacement, nil}}
}

// Promote makes a worker a master where there are fewer than asked.
// Requires: it is a worker, a place is open, and nobody is replaced.
type Promote struct {
	ID     NodeID
	Reason string
}

func (d Promote) Describe(State) (NodeID, string) {
	return d.ID, fmt.Sprintf("role %s, was %s (%s)", MasterHA, Worker, d.Reason)
}

func (d Promote) writes(s State) []recordWrite {
	if s.Replacement != nil || !s.canPromote(d.ID, "") {
		return nil
	}
	return []recordWrite{s.roleChange(d.ID, MasterHA, d.Reason)}
}

// canPromote reports whether id is a worker for which a master slot is open once the node leaving, if any, has left.
func (s State) canPromote(id, leaving NodeID) bool {
	return s.IsMember(id) && s.Roles[id] == Worker && s.countMastersExcept(leaving) < s.Policy.MasterCount()
}

// DropRequest takes back a request that has nothing left to ask.
type DropRequest struct{ ID NodeID }

func (d DropRequest) Describe(State) (NodeID, string) { return d.ID, "request answered" }
func (d DropRequest) writes(State) []recordWrite      { return []recordWrite{{RequestKey(d.ID), nil}} }

// describeSurvivor is what is said of a survivor, "" for none.
func describeSurvivor(s State, survivor NodeID) string {
	if survivor == "" {
		return ""
	}
	return ", etcd goes on with " + s.DisplayName(survivor) + " alone"
}

// replacementAt returns the replacement of a node if it is at that step.
func (s State) replacementAt(old NodeID, at ReplacementStep) (Replacement, bool) {
	if s.Replacement == nil || s.Replacement.Old != old || s.Replacement.Step != at {
		return Replacement{}, false
	}
	return *s.Replacement, true
}

// roleChange is the record of a node that begins another tenure.
func (s State) roleChange(id NodeID, role Role, reason string) recordWrite {
	generation := s.nextRoleGeneration(id)
	return recordWrite{RoleKey(id), &RoleRecord{Role: role, Reason: reason, RoleGeneration: generation.N, Cleared: generation.Cleared}}
}

// countMastersExcept counts the masters without one, "" for all.
func (s State) countMastersExcept(id NodeID) int {
	return len(slices.DeleteFunc(s.Masters(), func(master NodeID) bool { return master == id }))
}

// nextRoleGeneration counts. Where there is no cluster yet, nothing is to be forgotten.
func (s State) nextRoleGeneration(id NodeID) RoleGeneration {
	generation := s.RoleGenerations[id]
	generation.N++
	if s.CAHash() == "" {
		generation.Cleared = generation.N
	}
	return generation
}

// IsFormed tells whether the loss of a master is somebody's loss. A site without Kubernetes has nothing to form.
func (s State) IsFormed() bool {
	return !s.Policy.Kubernetes || (s.Epoch != nil && s.Epoch.Formed)
}

// UsesEtcd tells whether the masters keep Kubernetes's data among themselves, or are about to.
func (s State) UsesEtcd() bool { return s.Policy.UsesEtcd() && !s.IsMigratingToEtcd() }

// HasEtcd tells whether the masters are members of one etcd.
func (s State) HasEtcd() bool { return s.UsesEtcd() && s.CAHash() != "" }

// IsMigratingToEtcd tells whether the only master, who began without HA, has yet to turn its datastore into an etcd that
// others can join.
func (s State) IsMigratingToEtcd() bool {
	return s.Policy.UsesEtcd() && slices.ContainsFunc(s.Masters(), func(id NodeID) bool { return s.Roles[id] == Master })
}
