package planner

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// desiredMasters returns the members with a master role, followed by the initial masters that have no role yet, up to
// the configured count. All other members become workers, unless they fill a master vacancy (see hasOpenSlot).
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
	if blockers := roleBlockers(p.Input, m, masters); len(blockers) > 0 {
		p.wait(m.ID, blockers...)
		return
	}
	current := p.State.Roles[m.ID]
	wanted, reason := desiredRole(p.Input, m, masters, init)
	switch {
	case current == roles.None && wanted.IsMaster() && tiebreakerBlocksGrowth(p.Input):
		p.wait(m.ID, condition.TiebreakerRetiring.New())
	case current == roles.None, current == roles.MasterHA && wanted == roles.MasterInit:
		p.decide(roles.AssignRole{ID: m.ID, From: current, Role: wanted, Reason: reason})
	case current == roles.Master && wanted == roles.MasterInit:
		p.planEtcdMigration(m.ID)
	case current != wanted:
		p.wait(m.ID, condition.RoleChangeRequiresReset.New("role", current, "wanted", wanted, "reason", reason))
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

// roleBlockers returns why a member cannot get a role, or cannot get its static role. A master remains a master for as
// long as it is a member, even if its configuration changes.
func roleBlockers(in roles.Input, m roles.Member, masters []roles.NodeID) condition.List {
	s := in.State
	current, holds := s.Roles[m.ID], slices.Contains(masters, m.ID)
	unassignedFounder := current == roles.None && slices.Contains(s.FoundingMasters, m.ID)
	switch {
	case m.StaticRole == roles.Worker && current.IsMaster():
		return condition.RoleChangeRequiresReset.New(
			"role", current, "wanted", m.StaticRole, "reason", "static role").List()
	case m.StaticRole == roles.Worker && unassignedFounder:
		return condition.StaticWorkerIsFounder.New().List()
	case !slices.Contains([]roles.Role{roles.None, roles.Worker, roles.Master}, m.StaticRole):
		return condition.StaticRoleUnknown.New("role", m.StaticRole).List()
	case holds:
		return nil
	case m.StaticRole == roles.Master:
		return staticMasterBlockers(in, m, masters)
	case !s.Policy.Auto && m.StaticRole == roles.None && current == roles.None:
		return condition.StaticRoleRequired.New().List()
	case isLastChance(s, m) && isEligible(in, m):
		return nil
	case unassignedFounder:
		return condition.FoundingMasterSurplus.New("total", s.Policy.MasterCount()).List()
	}
	return nil
}

// staticMasterBlockers returns why a member with the static role master cannot become a master now.
func staticMasterBlockers(in roles.Input, m roles.Member, masters []roles.NodeID) condition.List {
	s := in.State
	switch isWorker := s.Roles[m.ID] == roles.Worker; {
	case isWorker && s.Policy.DynamicRoles && s.Policy.HA:
		return condition.TypeConfigDrift.Warning("The node has p2p.role set to master, but is a worker. " +
			"It will be promoted first when the site needs another master.").List()
	case isWorker:
		return condition.RoleChangeRequiresReset.New(
			"role", roles.Worker, "wanted", m.StaticRole, "reason", "static role").List()
	case !hasOpenSlot(s):
		return condition.StaticMasterSurplus.New(
			"total", s.Policy.MasterCount(), "masters", condition.IDs(masters)).List()
	case !isEligible(in, m):
		return append(condition.MasterSlotUnfilled.New().List(), promotionBlockers(in, m)...)
	case s.Policy.Kubernetes && s.CAHash() == "":
		return condition.TypeSiteForming.Pending(
			"The node has p2p.role set to master. It will become a master once the cluster is initialised.").List()
	}
	return nil
}

// isLastChance reports whether this is a new member's only chance to fill a master vacancy: without dynamic roles, a
// worker is not promoted later.
func isLastChance(s roles.State, m roles.Member) bool {
	undecided := s.Roles[m.ID] == roles.None && m.StaticRole == roles.None
	return undecided && !s.Policy.DynamicRoles && canFillSlot(s)
}

// desiredRole returns the role of a member that has no [roleBlockers], and the reason to record with it.
func desiredRole(in roles.Input, m roles.Member, masters []roles.NodeID, init roles.NodeID) (roles.Role, string) {
	reasonOr := func(automatic string) string {
		if m.StaticRole != roles.None {
			return "static role"
		}
		return automatic
	}
	switch holds := slices.Contains(masters, m.ID); {
	case holds && !in.State.Policy.HA:
		return roles.Master, reasonOr("the only master")
	case holds && m.ID == init:
		return roles.MasterInit, reasonOr("initialises the cluster")
	case holds:
		return roles.MasterHA, reasonOr("initial master")
	case m.StaticRole == roles.Master:
		return roles.MasterHA, "static role, fills a master vacancy"
	case isLastChance(in.State, m) && isEligible(in, m):
		return roles.MasterHA, "fills a master vacancy"
	}
	return roles.Worker, reasonOr("no master vacancy")
}
