package site

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles"
)

// CopiesDatastore tells whether all that Kubernetes has stored is on the disk of one machine, which therefore has others
// keep copies: there is one master, or the others have yet to join it.
func CopiesDatastore(state roles.State, health map[roles.NodeID]roles.Health) bool {
	holders := state.Holders()
	several := len(holders) > 1
	holders = slices.DeleteFunc(holders, func(id roles.NodeID) bool {
		tenure := state.Tenures[id]
		return tenure.Cleared < tenure.N || several && state.Formed() && Joins(state, health[id])
	})
	return state.Policy.Kubernetes && state.Policy.ExternalDB == "" && len(holders) == 1
}

// Joins tells whether a master is there, and has yet to become a voter of the others' etcd.
func Joins(state roles.State, h roles.Health) bool {
	return state.KeepsEtcd() && h.Alive && (h.EtcdMember == "" || h.EtcdLearner)
}

// EtcdVoters counts the members of an etcd that vote.
func EtcdVoters(seen []EtcdFacts) int {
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
	// untrusted are the nodes whose address does not identify a member: off the mesh, all but the masters. There a node
	// reports its own address.
	untrusted map[roles.NodeID]bool
}

// EtcdOwners returns the owners according to the site's decisions.
func (s *Snapshot) EtcdOwners() EtcdOwners {
	owners := EtcdOwners{byName: map[string]roles.NodeID{}, untrusted: map[roles.NodeID]bool{}}
	for id, name := range s.State.Names {
		owners.byName[name] = id
	}
	for id := range s.nodes {
		if !s.OnMesh && !s.State.Roles[id].IsMaster() {
			owners.untrusted[id] = true
		}
	}
	return owners
}

// Has reports whether the etcd member with that host and name belongs to the node id, whose address is at.
//
// The host must be the node's address, and not loopback, where the third member is. A member that is named after a node
// belongs to no other one, because an address may have been reused. A member that is named after no node, such as one
// that is still joining, belongs only to a node whose address is trusted.
func (o EtcdOwners) Has(id roles.NodeID, at netip.Addr, host, name string) bool {
	address, err := netip.ParseAddr(host)
	if err != nil || address != at || address.IsLoopback() {
		return false
	}
	if owner, named := o.namedAfter(name); named {
		return owner == id
	}
	return !o.untrusted[id]
}

// namedAfter returns the node that an etcd member is named after. K3s adds a hyphen and eight characters to the node's
// name.
func (o EtcdOwners) namedAfter(name string) (roles.NodeID, bool) {
	cut := strings.LastIndexByte(name, '-')
	if cut <= 0 {
		return "", false
	}
	owner, known := o.byName[name[:cut]]
	return owner, known
}

// etcdWord is what one live master's etcd says of the members.
type etcdWord struct {
	master roles.NodeID
	seen   []EtcdFacts
	places map[roles.NodeID]int // of the nodes in seen
}

func (w etcdWord) of(id roles.NodeID) (EtcdFacts, bool) {
	i, listed := w.places[id]
	if !listed {
		return EtcdFacts{}, false
	}
	return w.seen[i], true
}

// speaks tells whether that etcd itself answers.
func (w etcdWord) speaks() bool {
	own, listed := w.of(w.master)
	return listed && own.Reachable
}

// etcdHealth writes into all what the live masters' etcd says of each. A member is dead when it answers none
// of the other live masters that are members, and each of them has spoken (history S13), which is to say that
// its own etcd answers. It returns whether a member is full.
func etcdHealth(
	words []etcdWord, hosts map[roles.NodeID]netip.Addr, names EtcdOwners, all map[roles.NodeID]roles.Health,
) (full bool) {
	place(words, hosts, names)
	listed := slices.DeleteFunc(slices.Clone(words), func(w etcdWord) bool { return !w.speaks() })
	if len(listed) == 0 {
		listed = words // what they said last
	}
	isMember := func(id roles.NodeID) bool {
		return slices.ContainsFunc(listed, func(w etcdWord) bool { _, is := w.of(id); return is })
	}
	// One that has yet to join says nothing: it may not join before the dead one is gone.
	judges := slices.DeleteFunc(slices.Clone(words), func(w etcdWord) bool { return !isMember(w.master) })
	for id, h := range all {
		for _, w := range listed {
			if member, is := w.of(id); is && h.EtcdMember == "" {
				h.EtcdMember, h.EtcdLearner = member.ID, member.Learner
			}
		}
		others, dead := 0, 0
		for _, w := range judges {
			if w.master == id {
				continue
			}
			others++
			if member, is := w.of(id); w.speaks() && (!is || !member.Reachable) {
				dead++
			}
		}
		h.EtcdDead = h.EtcdMember != "" && others > 0 && dead == others
		all[id] = h
	}
	for _, w := range words {
		if h, watched := all[w.master]; watched {
			h.EtcdServing, h.EtcdVoters = w.speaks(), EtcdVoters(w.seen)
			all[w.master] = h
		}
	}
	return slices.ContainsFunc(listed, func(w etcdWord) bool {
		return slices.ContainsFunc(w.seen, func(e EtcdFacts) bool { return e.Full })
	})
}

// place finds whose each member is, the first where there are several.
func place(words []etcdWord, hosts map[roles.NodeID]netip.Addr, names EtcdOwners) {
	at := map[netip.Addr][]roles.NodeID{}
	for id, host := range hosts {
		at[host] = append(at[host], id)
	}
	for i := range words {
		w := &words[i]
		w.places = map[roles.NodeID]int{}
		for n, e := range w.seen {
			host, err := netip.ParseAddr(e.Host)
			if err != nil {
				continue
			}
			for _, id := range at[host] {
				if _, known := w.places[id]; !known && names.Has(id, host, e.Host, e.Name) {
					w.places[id] = n
				}
			}
		}
	}
}
