package planner

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// desiredMasters returns the members with a master role, followed by the initial masters that have no role yet, up to
// the configured count. All other members become workers, unless they fill a master vacancy (see canFillSlot).
func desiredMasters(s roles.State) []roles.NodeID {
	var holders, due []roles.NodeID
	for _, m := range s.ActiveMembers() {
		switch {
		case s.Roles[m.ID].IsMaster():
			holders = append(holders, m.ID)
		case s.Roles[m.ID] == roles.None && slices.Contains(s.FoundingMasters, m.ID):
			due = append(due, m.ID)
		}
	}
	slices.Sort(holders)
	slices.Sort(due)
	open := max(0, s.Policy.MasterCount()-len(holders))
	return append(holders, due[:min(open, len(due))]...)
}

// membersByPriority returns the members in assignment order: the init master, the other masters, then the rest.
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

// planRoles assigns roles. It takes master/clusterinit from the old node before assigning it to a new one, so that a
// partly committed plan never leaves two nodes with that role. The role goes to the init node of the current cluster
// epoch, and does not move while there is no epoch.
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
	case current == roles.None && wanted == roles.None:
		p.wait(m.ID, condition.StaticRoleRequired.New())
	case current == roles.None && wanted.IsMaster() && tiebreakerBlocksGrowth(p.Input):
		p.wait(m.ID, condition.TiebreakerRetiring.New())
	case current == roles.None, current == roles.MasterHA && wanted == roles.MasterInit:
		p.decide(roles.AssignRole{ID: m.ID, From: current, Role: wanted, Reason: reason})
	case current == roles.Master && wanted == roles.MasterInit:
		p.planEtcdMigration(m.ID)
	}
}

// planEtcdMigration lets other masters join the only one once K3s has migrated its datastore from SQLite to etcd.
func (p *planner) planEtcdMigration(id roles.NodeID) {
	if p.State.IsMigratingToEtcd() && !p.Health[id].EtcdServing {
		p.wait(id, condition.TypeRoleChanging.Pending("Other masters can join once this master has migrated its datastore "+
			"from SQLite to etcd. The migration restarts K3s, so it is waiting for the restart lease."))
		return
	}
	p.decide(roles.AssignRole{
		ID: id, From: roles.Master, Role: roles.MasterInit, Reason: "migrates to etcd so that other masters can join",
	})
}

// desiredRole returns the role that a member starts in, and the reason to record with it. If it prefers another,
// planReassignments takes it from there.
func desiredRole(in roles.Input, m roles.Member, masters []roles.NodeID, init roles.NodeID) (roles.Role, string) {
	s, preferred := in.State, preferredRole(in.State, m)
	holds := slices.Contains(masters, m.ID)
	reasonOr := func(automatic string) string {
		if preferred != roles.None && preferred.IsMaster() == holds {
			return "static role"
		}
		return automatic
	}
	switch {
	case holds && !s.Policy.HA:
		return roles.Master, reasonOr("the only master")
	case holds && m.ID == init:
		return roles.MasterInit, reasonOr("initialises the cluster")
	case holds:
		return roles.MasterHA, reasonOr("initial master")
	case preferred == roles.None && !s.Policy.Auto:
		return roles.None, ""
	case s.Roles[m.ID] != roles.None, !isEligible(in, m):
	case preferred == roles.Master && canFillSlot(s):
		return roles.MasterHA, "static role, fills a master vacancy"
	case preferred == roles.None && !s.Policy.DynamicRoles && canFillSlot(s): // it would not be promoted later
		return roles.MasterHA, "fills a master vacancy"
	}
	return roles.Worker, reasonOr("no master vacancy")
}
