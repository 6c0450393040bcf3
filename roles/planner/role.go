package planner

import (
	"fmt"
	"slices"

	"github.com/muster-edge/muster/roles"
)

// desiredMasters returns the members that hold a master role, and then, as long as fewer are there than asked, the founding
// masters that have no role yet. Everybody else is a worker, unless it asks for an open place (see hasOpenSlot).
func desiredMasters(s roles.State) []roles.NodeID {
	var holders, due []roles.NodeID
	for _, m := range s.ActiveMembers() {
		founding := slices.Contains(s.FoundingMasters, m.ID) && m.StaticRole != roles.Worker
		switch {
		case s.Roles[m.ID].IsMaster():
			holders = append(holders, m.ID)
		case s.Roles[m.ID] == roles.None && founding:
			due = append(due, m.ID)
		}
	}
	slices.Sort(holders)
	slices.Sort(due)
	open := max(0, s.Policy.MasterCount()-len(holders))
	return append(holders, due[:min(open, len(due))]...)
}

// membersByPriority returns the members in the order in which they are given what they lack: who initialises the cluster, the
// other masters, the rest.
func membersByPriority(in roles.Input, masters []roles.NodeID) []roles.Member {
	init := initMaster(in, masters)
	rank := func(m roles.Member) int {
		switch {
		case m.ID == init:
			return 0
		case slices.Contains(masters, m.ID):
			return 1
		default:
			return 2
		}
	}
	members := in.State.ActiveMembers()
	slices.SortStableFunc(members, func(a, b roles.Member) int { return rank(a) - rank(b) })
	return members
}

// planRoles takes master/clusterinit from an old holder before it gives it to a new one, so that no prefix of the plan
// has two. The role follows the epoch: without one it stays where it is.
func (p *planner) planRoles(members []roles.Member, masters []roles.NodeID) {
	init := initMaster(p.Input, masters)
	if holder := initHolder(p.State); p.State.Epoch == nil && holder != "" {
		init = holder
	}
	for _, m := range members {
		if m.ID != init && p.State.Roles[m.ID] == roles.MasterInit {
			p.decide(roles.AssignRole{
				ID: m.ID, From: roles.MasterInit, Role: roles.MasterHA,
				Reason: "another master initialises the cluster",
			})
		}
	}
	for _, m := range members {
		if p.Health[m.ID].Conflict {
			continue
		}
		if _, has := p.State.Addresses[m.ID]; has {
			p.planRole(m, masters, init)
		}
	}
}

func (p *planner) planRole(m roles.Member, masters []roles.NodeID, init roles.NodeID) {
	current := p.State.Roles[m.ID]
	wanted, reason := desiredRole(p.Input, m, masters, init)
	switch {
	case wanted == roles.None:
		p.wait(m.ID, "%s", reason)
	case current == roles.None, current == roles.MasterHA && wanted == roles.MasterInit:
		p.decide(roles.AssignRole{ID: m.ID, From: current, Role: wanted, Reason: reason})
	case current == roles.Master && wanted == roles.MasterInit:
		p.planEtcdMigration(m.ID)
	case current != wanted:
		p.wait(m.ID,
			"it is %s and should be %s (%s), but no role changes while a node holds cluster data: reset the node",
			current, wanted, reason)
	}
}

// planEtcdMigration lets others join the only master once its K3s has turned SQLite into etcd.
func (p *planner) planEtcdMigration(id roles.NodeID) {
	if p.State.IsMigratingToEtcd() && !p.Health[id].EtcdServing {
		p.wait(id, "other masters join once its K3s has turned SQLite into etcd, for which it restarts in its turn")
		return
	}
	p.decide(roles.AssignRole{
		ID: id, From: roles.Master, Role: roles.MasterInit, Reason: "other masters can join it",
	})
}

// desiredRole returns the role that a member should have and why, or None and why it gets none. A master's place is its
// own for as long as it is a member, whatever its configuration says later.
func desiredRole(in roles.Input, m roles.Member, masters []roles.NodeID, init roles.NodeID) (roles.Role, string) {
	s := in.State
	current := s.Roles[m.ID]
	holds := slices.Contains(masters, m.ID)
	switch {
	case m.StaticRole == roles.Worker && current.IsMaster():
		return roles.None,
			fmt.Sprintf("static role worker refused: it is %s and holds cluster data; reset the node", current)
	case m.StaticRole == roles.Worker && slices.Contains(s.FoundingMasters, m.ID) && current == roles.None:
		return roles.None, "static role worker refused: it founded the site as a master"
	case m.StaticRole != roles.None && m.StaticRole != roles.Worker && m.StaticRole != roles.Master:
		return roles.None, fmt.Sprintf("static role %q refused: there are master and worker", m.StaticRole)
	case !s.Policy.Auto && m.StaticRole == roles.None && !holds && current == roles.None:
		return roles.None, "no role: automatic roles are off (p2p.auto.enable: false) and it has no static role"
	}

	reasonOr := func(automatic string) string {
		if m.StaticRole != roles.None {
			return "static role"
		}
		return automatic
	}
	// Without dynamic roles a worker stays one, so only a new node can fill an open place.
	lastChance := current == roles.None && m.StaticRole == roles.None && !s.Policy.DynamicRoles && canFillSlot(s)
	switch {
	case holds && !s.Policy.HA:
		return roles.Master, reasonOr("the only master")
	case holds && m.ID == init:
		return roles.MasterInit, reasonOr("initialises the cluster")
	case holds:
		return roles.MasterHA, reasonOr("founding master")
	case current == roles.Worker && m.StaticRole == roles.Master && s.Policy.DynamicRoles && s.Policy.HA:
		return roles.None,
			"static role master: it is a worker, and is the first to take a master's place that comes free"
	case current == roles.Worker && m.StaticRole == roles.Master:
		return roles.None, "static role master refused: it is a worker already; reset the node"
	case m.StaticRole == roles.Master && hasOpenSlot(s) && ineligibleReason(in, m) != "":
		return roles.None, "static role master: a place is open, but " + ineligibleReason(in, m)
	case m.StaticRole == roles.Master && hasOpenSlot(s) && s.Policy.Kubernetes && s.CAHash() == "":
		return roles.None, "static role master: a place is open, and is given once the cluster is initialised"
	case m.StaticRole == roles.Master && hasOpenSlot(s):
		return roles.MasterHA, "static role, a master's place was open"
	case lastChance && !s.IsTrusted(m):
		return roles.None, "a master's place is open, but " + reasonUnapproved
	case lastChance && ineligibleReason(in, m) == "":
		return roles.MasterHA, "a master's place was open"
	case m.StaticRole == roles.Master:
		return roles.None, fmt.Sprintf("static role master refused: the site has its %s (%s)",
			pluralize(s.Policy.MasterCount(), "master"), roles.JoinNames(displayNames(s, masters)))
	case current == roles.None && slices.Contains(s.FoundingMasters, m.ID):
		return roles.None, fmt.Sprintf("it founded the site as a master, but only %s asked",
			pluralize(s.Policy.MasterCount(), "master"))
	default:
		return roles.Worker, reasonOr("masters are chosen at genesis")
	}
}
