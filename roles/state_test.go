package roles

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadState_LoadsAllRecordKinds(t *testing.T) {
	c := newFixture(t)
	c.fakeView = fakeView{KeyGenesis: c.fakeView[KeyGenesis]}
	a, b := c.coordinator, c.w1
	c.put(MemberKey(a), `{"id":"node-c","hostname":"n1","static_role":"master"}`)
	c.put(MemberKey(b), Member{ID: b, Hostname: "n2"})
	c.put(RemovedKey(b), Removed{Reason: "asked", Name: "n2"})
	c.put(AddressKey(a), `{"addr":"10.1.0.1"}`)
	c.put(RoleKey(a), `{"role":"master/ha","role_generation":2,"cleared":1}`)
	c.put(NameKey(a), Name{Name: "n1", Row: "nuc"})
	c.put(KeySettings, Settings{Nodes: NodeTable{"nuc": {ID: a}}})
	c.put(RequestKey(a), `{"action":"replace"}`)
	c.put(KeyCounter, `{"next":2}`)
	c.put(KeyEpoch, `{"n":1,"init":"node-c","ca_hash":"abc","formed":true}`)
	c.put(KeyReplacement, `{"old":"node-m","step":"remove","reason":"dead"}`)
	c.put(KeyVIP, VIP{Voters: []NodeID{"node-m"}})
	s, err := ReadState(c.fakeView)
	require.NoError(t, err)
	policy := DefaultPolicy()
	policy.Range = netip.MustParsePrefix("10.1.0.0/16")
	require.Equal(t, State{
		Policy:          policy, // with the range that genesis chose
		FoundingMasters: []NodeID{a, c.master},
		Members: []Member{
			{ID: a, Hostname: "n1", StaticRole: Master, JoinIndex: 2}, {ID: b, Hostname: "n2", JoinIndex: 3, Removed: true},
		},
		Roles: map[NodeID]Role{a: MasterHA}, RoleGenerations: map[NodeID]RoleGeneration{a: {N: 2, Cleared: 1}},
		Addresses: map[NodeID]netip.Addr{a: netip.MustParseAddr("10.1.0.1")}, NextAddress: 2,
		Names: map[NodeID]string{a: "n1"}, Requests: map[NodeID]Request{a: RequestReplace},
		Table: NodeTable{"nuc": {ID: a}}, Rows: map[NodeID]string{a: "nuc"}, RemovedNames: map[NodeID]string{b: "n2"},
		Epoch:       &Epoch{N: 1, Init: a, CAHash: "abc", Formed: true},
		Replacement: &Replacement{Old: c.master, Step: StepRemove, Reason: "dead"},
	}, s)
}

func TestReadState_PolicyRecordOverridesGenesis(t *testing.T) {
	c := newFixture(t)
	c.put(KeyPolicy, `{"dynamic_roles":false,"range":"10.9.0.0/16"}`)
	s, err := ReadState(c.fakeView)
	require.NoError(t, err)
	require.False(t, s.Policy.DynamicRoles)
	require.Equal(t, netip.MustParsePrefix("10.1.0.0/16"), s.Policy.Range)
}

func TestReadState_IsEmptyBeforeGenesis(t *testing.T) {
	s, err := ReadState(fakeView{})
	require.NoError(t, err)
	require.Empty(t, s.Members)
	require.NotNil(t, s.Roles)
}

func TestReadState_ReturnsPartialStateOnCorruptRecord(t *testing.T) {
	for key, value := range map[string]string{
		KeyCounter: `[]`, KeyEpoch: `"x"`, KeyPolicy: `{"minimum_nodes":"many"}`,
		AddressKey("node-w1"): `{"addr":"ten"}`,
	} {
		c := newFixture(t)
		c.put(key, value)
		s, err := ReadState(c.fakeView)
		require.Error(t, err, key)
		require.Len(t, s.Members, 2)
	}
}

func TestReadState_DropsRemovedFoundingMaster(t *testing.T) {
	c := newFixture(t)
	for _, key := range []string{RemovedKey(c.coordinator), RevokedKey(c.master)} {
		s, err := ReadState(c.fakeView)
		require.NoError(t, err)
		masters := len(s.FoundingMasters)
		c.put(key, `{}`)
		s, err = ReadState(c.fakeView)
		require.NoError(t, err)
		require.Len(t, s.FoundingMasters, masters-1)
		require.Subset(t, s.FoundingMasters, s.Voters())
	}
}

// unknownRecord is a record kind that exists only in this test.
type unknownRecord struct {
	Text string `json:"text"`
}

func TestRecordKinds_NewKindNeedsOnlyOneRow(t *testing.T) {
	known := recordKinds
	defer func() { recordKinds = known }()
	recordKinds = append(known[:len(known):len(known)], recordKind{"notice/", byMaster, deletable, handler[unknownRecord]{
		validate: func(c change[unknownRecord]) error { return c.checkMembership() },
		loader:   func(s *State, e Entry, r *unknownRecord) { s.Names[e.Node()] = r.Text },
	}})
	c := newFixture(t)
	c.requireAllowed(c.master, "notice/node-w1", unknownRecord{"hello"})
	c.requireRefused("only masters", c.w1, "notice/node-w1", unknownRecord{"hello"})
	c.requireRefused("not a member", c.master, "notice/node-x", unknownRecord{"hello"})
	c.put("notice/node-w1", unknownRecord{"hello"})
	s, err := ReadState(c.fakeView)
	require.NoError(t, err)
	require.Equal(t, "hello", s.Names[c.w1])
}

func TestReadState_ToleratesUnreadableNodeRecords(t *testing.T) {
	c := newFixture(t)
	for _, key := range []string{MemberKey("x"), NameKey("x"), RoleKey("x"), RequestKey("x")} {
		c.put(key, `{"id":7,"name":7,"role":7,"action":7}`)
	}
	before, err := ReadState(c.fakeView)
	require.NoError(t, err)
	c.put(RemovedKey(c.w1), `{"reason":7}`)
	after, err := ReadState(c.fakeView)
	require.NoError(t, err)
	require.Len(t, after.Members, len(before.Members))
	member, _ := after.Member(c.w1)
	require.True(t, member.Removed, "by the key alone")
}
