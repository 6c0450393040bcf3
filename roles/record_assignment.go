package roles

import (
	"fmt"
	"net/netip"
)

// Keys of the records that assign a member's address, name and role.
const (
	KeyCounter    = "counter" // the address counter
	PrefixAddress = "address/"
	PrefixName    = "name/"
	PrefixRole    = "role/"
)

// AddressKey returns the key of a node's Address.
func AddressKey(id NodeID) string { return PrefixAddress + string(id) }

// NameKey returns the key of a node's Name.
func NameKey(id NodeID) string { return PrefixName + string(id) }

// RoleKey returns the key of a node's RoleRecord.
func RoleKey(id NodeID) string { return PrefixRole + string(id) }

// Counter holds the number of the next mesh address. It only increases, so no address is reused. Every plan rewrites
// it, so of any two plans based on the same state only one can commit.
type Counter struct {
	Next uint64 `json:"next"`
}

func checkCounter(c change[Counter]) error {
	if now := nextAddressNumber(c.Before); c.new.Next < now {
		return fmt.Errorf("the address counter cannot decrease from %d to %d", now, c.new.Next)
	}
	return nil
}

// nextAddressNumber returns the counter's value, or 1 if there is no counter yet.
func nextAddressNumber(v View) uint64 {
	r, _, _ := Read[Counter](v, KeyCounter) // checked when it was proposed
	return max(r.Value.Next, 1)
}

func loadCounter(s *State, _ Entry, r *Counter) { s.NextAddress = r.Next }

// Address is a node's permanent mesh address.
type Address struct {
	Addr netip.Addr `json:"addr"`
}

// checkAddress requires that an address is allocated by advancing the counter in the same transaction, and never
// changes.
func checkAddress(c change[Address]) error {
	if err := c.checkMembership(); err != nil {
		return err
	}
	if !c.created {
		if c.new != c.old {
			return fmt.Errorf("%q is permanently assigned the address %s", c.key, c.old.Addr)
		}
		return nil
	}
	genesis, founded := c.Before.Genesis()
	if !founded {
		return fmt.Errorf("the site has not been bootstrapped yet")
	}
	mesh, err := netip.ParsePrefix(genesis.Range)
	if err != nil {
		return fmt.Errorf("the site's address range: %w", err)
	}
	number, err := AddressNumber(mesh, c.new.Addr)
	if err != nil {
		return fmt.Errorf("the address of %q: %w", c.key, err)
	}
	if from, to := nextAddressNumber(c.Before), nextAddressNumber(c.After); number < from || number >= to {
		return fmt.Errorf(
			"address %s is number %d in the range, but this transaction allocates numbers %d to %d",
			c.new.Addr, number, from, to-1)
	}
	for id, other := range All[Address](c.After, PrefixAddress) {
		if id != c.node && other == c.new {
			return fmt.Errorf("address %s is assigned twice", c.new.Addr)
		}
	}
	return nil
}

func loadAddress(s *State, e Entry, r *Address) { s.Addresses[e.Node()] = r.Addr }

// AssignAddress gives a member its permanent mesh address. Requires: the member has none, and NextAddress is below
// Counter.
type AssignAddress struct {
	ID   NodeID
	Addr netip.Addr
	// Counter is the new NextAddress, written in the same transaction.
	Counter uint64
}

func (d AssignAddress) Describe(State) (NodeID, string) {
	return d.ID, "assigned address " + d.Addr.String()
}

func (d AssignAddress) writes(s State) []recordWrite {
	if _, has := s.Addresses[d.ID]; !s.IsMember(d.ID) || has || d.Counter <= s.NextAddress {
		return nil
	}
	return []recordWrite{{AddressKey(d.ID), &Address{Addr: d.Addr}}, {KeyCounter, &Counter{Next: d.Counter}}}
}

// Name is a node's host name, unique in the site.
type Name struct {
	Name string `json:"name"`
	// Row is the name of the node's row in the [NodeTable], or "". It differs from Name until the node is renamed.
	Row string `json:"row,omitempty"`
}

func checkName(c change[Name]) error {
	if !IsLabel(c.new.Name) {
		return fmt.Errorf("%q is not a valid hostname: use at most 63 lower-case letters, digits and inner hyphens",
			c.new.Name)
	}
	for id, other := range All[Name](c.After, PrefixName) {
		if id != c.node && other == c.new {
			return fmt.Errorf("the name %q belongs to %s", c.new.Name, id)
		}
	}
	return c.checkMembership()
}

func loadName(s *State, e Entry, r *Name) {
	delete(s.Rows, e.Node())
	if r == nil {
		delete(s.Names, e.Node())
		return
	}
	s.Names[e.Node()] = r.Name
	if r.Row != "" {
		s.Rows[e.Node()] = r.Row
	}
}

// AssignName gives a member its first name, and records its row. Requires: the member has that name already, or has
// none and the name is not taken.
type AssignName struct {
	ID        NodeID
	Name, Row string
}

func (d AssignName) Describe(State) (NodeID, string) {
	if d.Row != "" {
		return d.ID, fmt.Sprintf("assigned name %s and row nodes.%s", d.Name, d.Row)
	}
	return d.ID, "assigned name " + d.Name
}

func (d AssignName) writes(s State) []recordWrite {
	isFirst := s.Names[d.ID] == "" && !s.IsNameTaken(d.Name)
	if !s.IsMember(d.ID) || (!isFirst && s.Names[d.ID] != d.Name) {
		return nil
	}
	return []recordWrite{{NameKey(d.ID), &Name{Name: d.Name, Row: d.Row}}}
}

// AssignedName returns the name that the site assigned to a current or removed node, or "". It may differ from the
// hostname that the node reports.
func AssignedName(v View, id NodeID) string {
	if r, ok, err := Read[Name](v, NameKey(id)); err == nil && ok {
		return r.Value.Name
	}
	r, _, _ := Read[Removed](v, RemovedKey(id)) // checked when it was proposed
	return r.Value.Name
}

// RoleRecord holds a node's role, the reason for it, and its RoleGeneration.
type RoleRecord struct {
	RoleHistory

	Role           Role   `json:"role"`
	Reason         string `json:"reason,omitempty"`
	RoleGeneration int    `json:"role_generation,omitempty"`
	Cleared        int    `json:"cleared,omitempty"`
}

// RoleGeneration counts a node's role changes. N increases whenever the node is promoted, demoted or rejoins,
// and must wipe its Kubernetes data. Cleared is the last generation for which the masters have deleted its old Node
// object, node password and etcd member, so that it can join in its new role.
type RoleGeneration struct {
	RoleHistory

	N, Cleared int
}

// RoleHistory is what a node carries from one role generation into the next.
type RoleHistory struct {
	// FormerName is the name of a renamed node's old Node object, until the generation is cleared.
	FormerName string `json:"former_name,omitempty"`
	// Renames counts the generations that only renamed the node. A worker with any other has been a master.
	Renames int `json:"renames,omitempty"`
	// Failures counts how often the node has failed to take or keep a master's role for which it was preferred.
	Failures int `json:"failures,omitempty"`
}

// write returns a node's role record in this generation.
func (g RoleGeneration) write(id NodeID, role Role, reason string) recordWrite {
	record := RoleRecord{Role: role, Reason: reason, RoleGeneration: g.N, Cleared: g.Cleared, RoleHistory: g.RoleHistory}
	return recordWrite{RoleKey(id), &record}
}

// HasChangedRole reports whether any generation was more than a rename.
func (g RoleGeneration) HasChangedRole() bool { return g.N > g.Renames }

// IsPending reports whether the current generation has not been cleared yet.
func (g RoleGeneration) IsPending() bool { return g.Cleared < g.N }

func checkRole(c change[RoleRecord]) error {
	if c.new.Role != Worker && !c.new.Role.IsMaster() {
		return fmt.Errorf("invalid role %q", c.new.Role)
	}
	return c.checkMembership()
}

func loadRole(s *State, e Entry, r *RoleRecord) {
	id := e.Node()
	delete(s.Roles, id)
	delete(s.RoleGenerations, id)
	if r == nil {
		return
	}
	s.Roles[id] = r.Role
	if r.RoleGeneration > 0 || r.Failures > 0 {
		s.RoleGenerations[id] = RoleGeneration{N: r.RoleGeneration, Cleared: r.Cleared, RoleHistory: r.RoleHistory}
	}
}

// AssignRole gives a member its role. It changes an existing role only among the master roles: between
// master/clusterinit and master/ha when an epoch is superseded, and from master to master/clusterinit once other
// masters can join.
//
// Requires: the member's role is still From. A new master needs an open slot. master/clusterinit must have no other
// holder, and the member must be the init node of the current epoch, if there is one.
type AssignRole struct {
	ID     NodeID
	From   Role
	Role   Role
	Reason string
}

func (d AssignRole) Describe(State) (NodeID, string) {
	if d.From != None {
		return d.ID, fmt.Sprintf("assigned role %s, previously %s (%s)", d.Role, d.From, d.Reason)
	}
	return d.ID, fmt.Sprintf("assigned role %s (%s)", d.Role, d.Reason)
}

func (d AssignRole) writes(s State) []recordWrite {
	if !s.IsMember(d.ID) || s.Roles[d.ID] != d.From || !d.isPermitted(s) {
		return nil
	}
	generation := s.RoleGenerations[d.ID]
	if d.From == None && d.Role.IsMaster() && s.delaysEtcdJoin() {
		generation.N++
	}
	return []recordWrite{generation.write(d.ID, d.Role, d.Reason)}
}

// delaysEtcdJoin reports whether a new master needs a pending role generation, so that the coordinator decides when it
// joins etcd: after the tiebreaker, or after a survivor has reset etcd.
func (s State) delaysEtcdJoin() bool {
	hasSurvivor := s.Replacement != nil && s.Replacement.Survivor != ""
	return s.HasEtcd() && (s.Policy.MasterCount() == 2 || hasSurvivor)
}

// isPermitted checks the preconditions other than From.
func (d AssignRole) isPermitted(s State) bool {
	inits := 0
	for _, m := range s.ActiveMembers() {
		if s.Roles[m.ID] == MasterInit {
			inits++
		}
	}
	initialises := s.Epoch == nil || s.Epoch.Init == d.ID
	switch {
	case d.From == None && d.Role.IsMaster() && s.countMastersExcept("") >= s.Policy.MasterCount():
		return false
	case d.Role == MasterInit:
		return d.From != Worker && initialises && inits == 0
	case d.From == MasterInit:
		return d.Role == MasterHA && !initialises
	default:
		return d.From == None
	}
}
