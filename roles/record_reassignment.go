package roles

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// KeyReassignments is the key of the site's Reassignments.
const KeyReassignments = "reassignments"

// Reassignment is a planned change of one working node, which drains under a lease and then rejoins the cluster.
type Reassignment struct {
	ID NodeID `json:"id"`
	// Either Name or Role is set. Role is MasterHA for a promotion, and Worker for a demotion.
	Name string `json:"name,omitempty"`
	Role Role   `json:"role,omitempty"`
	// Successor is the preferred worker for which a master is demoted, if any. Its promotion is the next change.
	Successor NodeID `json:"successor,omitempty"`
}

// Promotion returns the reassignment that makes a worker a master.
func Promotion(id NodeID) Reassignment { return Reassignment{ID: id, Role: MasterHA} }

// Reassignments is what lies between the members and their preferred names and roles. The planner derives it again in
// every plan. It is committed because only the coordinator knows the voters and the volumes. As a [Decision], it
// replaces the record.
type Reassignments struct {
	// Due is the next change, or zero. Its node requests a restart lease, and the change is made once that has started.
	Due Reassignment `json:"due,omitzero"`
	// Pending are the nodes whose change needs only time, including those of Due.
	Pending []NodeID `json:"pending,omitempty"`
	// Blocked explains the preferences that the site cannot meet.
	Blocked condition.List `json:"blocked,omitempty"`
}

// Equal reports whether both records have the same content.
func (r Reassignments) Equal(other Reassignments) bool {
	return r.Due == other.Due && slices.Equal(r.Pending, other.Pending) &&
		slices.EqualFunc(r.Blocked, other.Blocked, condition.Condition.Equal)
}

func (r Reassignments) Describe(State) (NodeID, string) {
	return "", fmt.Sprintf("changes of names and roles: %d pending, %d blocked", len(r.Pending), len(r.Blocked))
}

func (r Reassignments) writes(State) []recordWrite {
	return []recordWrite{{KeyReassignments, nil}, {KeyReassignments, &r}}
}

// checkReassignments accepts any record, because the planner checks a change again before it makes it.
func checkReassignments(change[Reassignments]) error { return nil }

func loadReassignments(s *State, _ Entry, r *Reassignments) {
	s.Reassignments = *cmp.Or(r, &Reassignments{})
}

// Rename gives a member another name. Kubernetes cannot rename a Node, so the member rejoins the cluster in a new role
// generation. Requires: it has a role and is still in Generation, and the name is not taken.
type Rename struct {
	ID         NodeID
	Name       string
	Generation int
}

func (d Rename) Describe(State) (NodeID, string) { return d.ID, "renamed to " + d.Name }

func (d Rename) writes(s State) []recordWrite {
	hasRole := s.IsMember(d.ID) && s.Roles[d.ID] != None
	if !hasRole || s.RoleGenerations[d.ID].N != d.Generation || s.IsNameTaken(d.Name) {
		return nil
	}
	next := s.nextRoleGeneration(d.ID)
	next.Renames++
	if next.IsPending() {
		next.FormerName = s.KubernetesName(d.ID)
	}
	return []recordWrite{
		{NameKey(d.ID), &Name{Name: d.Name, Row: s.Rows[d.ID]}}, next.write(d.ID, s.Roles[d.ID], "renamed"),
	}
}

// KubernetesName returns the name of a member's Node, which is its former name until a rename is complete.
func (s State) KubernetesName(id NodeID) string {
	return cmp.Or(s.RoleGenerations[id].FormerName, s.Names[id])
}

// RecordFailure raises a member's [RoleHistory.Failures] to Count. Requires: it has a role.
type RecordFailure struct {
	ID    NodeID
	Count int
}

func (d RecordFailure) Describe(State) (NodeID, string) {
	return d.ID, "must stay healthy for longer before a master's role moves to it"
}

func (d RecordFailure) writes(s State) []recordWrite {
	if !s.IsMember(d.ID) || s.Roles[d.ID] == None {
		return nil
	}
	next := s.RoleGenerations[d.ID]
	next.Failures = max(next.Failures, d.Count)
	return []recordWrite{next.write(d.ID, s.Roles[d.ID], "it failed to take or keep a master's role")}
}
