package site

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles"
)

// NeedsDatastoreBackup reports whether the Kubernetes datastore exists on only one node and so needs backups on others:
// the site has one master, or the others have not joined it yet.
func NeedsDatastoreBackup(state roles.State, health map[roles.NodeID]roles.Health) bool {
	masters := state.Masters()
	mayBeJoining := len(masters) > 1 && state.IsFormed()
	masters = slices.DeleteFunc(masters, func(id roles.NodeID) bool {
		return state.RoleGenerations[id].IsPending() || (mayBeJoining && IsJoiningEtcd(state, health[id]))
	})
	return state.Policy.Kubernetes && state.Policy.ExternalDB == "" && len(masters) == 1
}

// IsJoiningEtcd reports whether a master is online but not yet an etcd voter.
func IsJoiningEtcd(state roles.State, h roles.Health) bool {
	return state.UsesEtcd() && h.Alive && !h.IsEtcdVoter()
}

// CountEtcdVoters returns the number of members that are not learners.
func CountEtcdVoters(seen []EtcdFacts) int {
	n := 0
	for _, e := range seen {
		if !e.Learner {
			n++
		}
	}
	return n
}

// EtcdOwners decides which node an etcd member belongs to.
type EtcdOwners struct {
	byName map[string]roles.NodeID
	// untrusted are the nodes whose address is not enough to identify an etcd member. If Kubernetes does not use the
	// mesh, addresses are self-reported, so all nodes except the masters are untrusted.
	untrusted map[roles.NodeID]bool
}

// EtcdOwners returns the owners according to the ledger.
func (s *Snapshot) EtcdOwners() EtcdOwners {
	owners := EtcdOwners{byName: map[string]roles.NodeID{}, untrusted: map[roles.NodeID]bool{}}
	for id, name := range s.State.Names {
		owners.byName[name] = id
	}
	for id := range s.nodes.all() {
		if !s.OnMesh && !s.State.Roles[id].IsMaster() {
			owners.untrusted[id] = true
		}
	}
	return owners
}

// Owns reports whether the etcd member with the given host and name belongs to the node id, whose address is at. The
// host must be the node's address. It must not be loopback, which the tiebreaker member uses. A member that is named
// after a node belongs only to that node, because an address may have been reused. A member that is named after no
// node, such as one that is still joining, can belong only to a node whose address is trusted.
func (o EtcdOwners) Owns(id roles.NodeID, at netip.Addr, host, name string) bool {
	address, err := netip.ParseAddr(host)
	if err != nil || address != at || address.IsLoopback() {
		return false
	}
	if owner, named := o.ownerByName(name); named {
		return owner == id
	}
	return !o.untrusted[id]
}

// ownerByName returns the node that an etcd member is named after. K3s adds a hyphen and eight characters to the node's
// name.
func (o EtcdOwners) ownerByName(name string) (roles.NodeID, bool) {
	cut := strings.LastIndexByte(name, '-')
	if cut <= 0 {
		return "", false
	}
	owner, known := o.byName[name[:cut]]
	return owner, known
}

// etcdReport is the member list of one online master's etcd.
type etcdReport struct {
	master      roles.NodeID
	members     []EtcdFacts
	indexByNode map[roles.NodeID]int // index into members
}

func (r etcdReport) member(id roles.NodeID) (EtcdFacts, bool) {
	i, listed := r.indexByNode[id]
	if !listed {
		return EtcdFacts{}, false
	}
	return r.members[i], true
}

// isServing reports whether the reporting master's own etcd responds.
func (r etcdReport) isServing() bool {
	own, listed := r.member(r.master)
	return listed && own.Reachable
}

// applyEtcdHealth updates all from the online masters' etcd reports, and reports whether any member's database is full.
// A member is dead only if every other online master that is a member has a serving etcd and cannot reach it. A missing
// report is not evidence.
func applyEtcdHealth(
	reports []etcdReport, hosts map[roles.NodeID]netip.Addr, owners EtcdOwners, all map[roles.NodeID]roles.Health,
) (full bool) {
	indexMembers(reports, hosts, owners)
	listed := slices.DeleteFunc(slices.Clone(reports), func(r etcdReport) bool { return !r.isServing() })
	if len(listed) == 0 {
		listed = reports // fall back to their last known lists
	}
	isMember := func(id roles.NodeID) bool {
		return slices.ContainsFunc(listed, func(r etcdReport) bool { _, ok := r.member(id); return ok })
	}
	// Ignore masters that have not joined etcd yet: they may be unable to join until the dead member is removed.
	observers := slices.DeleteFunc(slices.Clone(reports), func(r etcdReport) bool { return !isMember(r.master) })
	for id, h := range all {
		for _, r := range listed {
			if member, ok := r.member(id); ok && h.EtcdMember == "" {
				h.EtcdMember, h.EtcdLearner = member.ID, member.Learner
			}
		}
		others, dead := 0, 0
		for _, r := range observers {
			if r.master == id {
				continue
			}
			others++
			if member, ok := r.member(id); r.isServing() && (!ok || !member.Reachable) {
				dead++
			}
		}
		h.EtcdDead = h.EtcdMember != "" && others > 0 && dead == others
		all[id] = h
	}
	for _, r := range reports {
		if h, watched := all[r.master]; watched {
			h.EtcdServing, h.EtcdVoters = r.isServing(), CountEtcdVoters(r.members)
			all[r.master] = h
		}
	}
	return slices.ContainsFunc(listed, func(r etcdReport) bool {
		return slices.ContainsFunc(r.members, func(e EtcdFacts) bool { return e.Full })
	})
}

// indexMembers maps each node to its member in each report, or to the first if it has several.
func indexMembers(reports []etcdReport, hosts map[roles.NodeID]netip.Addr, owners EtcdOwners) {
	at := map[netip.Addr][]roles.NodeID{}
	for id, host := range hosts {
		at[host] = append(at[host], id)
	}
	for i := range reports {
		r := &reports[i]
		r.indexByNode = map[roles.NodeID]int{}
		for n, e := range r.members {
			host, err := netip.ParseAddr(e.Host)
			if err != nil {
				continue
			}
			for _, id := range at[host] {
				if _, known := r.indexByNode[id]; !known && owners.Owns(id, host, e.Host, e.Name) {
					r.indexByNode[id] = n
				}
			}
		}
	}
}
