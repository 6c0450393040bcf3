package site

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

func TestEtcdHealth_MemberIsDeadOnlyIfAllOtherMastersAgree(t *testing.T) {
	hosts := map[roles.NodeID]netip.Addr{
		"a": netip.MustParseAddr("10.1.0.1"), "b": netip.MustParseAddr("10.1.0.2"),
		"c": netip.MustParseAddr("10.1.0.3"), "w": netip.MustParseAddr("10.1.0.4"),
	}
	see := func(a, b, c bool) []EtcdFacts {
		return []EtcdFacts{
			{ID: "a1", Host: "10.1.0.1", Reachable: a},
			{ID: "b1", Host: "10.1.0.2", Reachable: b},
			{ID: "c1", Host: "10.1.0.3", Reachable: c},
		}
	}
	observe := func(reports ...etcdReport) map[roles.NodeID]roles.Health {
		all := map[roles.NodeID]roles.Health{"a": {Alive: true}, "b": {Alive: true}, "c": {}, "w": {Alive: true}}
		require.False(t, applyEtcdHealth(reports, hosts, EtcdOwners{}, all))
		return all
	}
	both := observe(etcdReport{master: "a", members: see(true, true, false)},
		etcdReport{master: "b", members: see(true, true, false)})
	require.True(t, both["c"].EtcdDead)
	require.Equal(t, "c1", both["c"].EtcdMember)
	require.True(t, both["a"].EtcdServing && both["b"].EtcdServing)
	require.False(t, both["a"].EtcdDead || both["w"].EtcdDead)
	require.Empty(t, both["w"].EtcdMember)

	require.False(t, observe(etcdReport{master: "a", members: see(true, true, false)},
		etcdReport{master: "b", members: see(true, true, true)})["c"].EtcdDead, "b still reaches it")
	require.False(t, observe(etcdReport{master: "a", members: see(true, true, false)},
		etcdReport{master: "b", members: nil})["c"].EtcdDead, "b has not spoken")
	require.False(t, observe()["c"].EtcdDead, "nobody has spoken")
	require.False(t, observe(etcdReport{master: "c", members: see(true, true, false)})["c"].EtcdDead,
		"its own word does not count")
}

func TestEtcdHealth_TakesFullFromServingMembers(t *testing.T) {
	hosts := map[roles.NodeID]netip.Addr{"a": netip.MustParseAddr("10.1.0.1"), "b": netip.MustParseAddr("10.1.0.2")}
	report := func(master roles.NodeID, answers, full bool) etcdReport {
		return etcdReport{master: master, members: []EtcdFacts{
			{ID: "a1", Host: "10.1.0.1", Reachable: answers, Full: full}, {ID: "b1", Host: "10.1.0.2", Reachable: answers},
		}}
	}
	full := func(reports ...etcdReport) bool {
		return applyEtcdHealth(reports, hosts, EtcdOwners{}, map[roles.NodeID]roles.Health{})
	}
	require.True(t, full(report("a", true, false), report("b", true, true)))
	require.False(t, full(report("a", true, false), report("b", false, true)), "b says what was so when its K3s ended")
	require.True(t, full(report("a", false, true)), "it may be why K3s ends")
	require.False(t, full())
}

// Without the mesh, a node reports its own address, and an address may have been reused.
func TestEtcdOwners_RejectsMemberNamedAfterAnotherNode(t *testing.T) {
	names := EtcdOwners{byName: map[string]roles.NodeID{"kiosk-1": "a", "kiosk-2": "b", "thief": "w"}}
	at := netip.MustParseAddr("192.0.2.1")
	require.True(t, names.Owns("a", at, "192.0.2.1", "kiosk-1-0123abcd"))
	require.False(t, names.Owns("w", at, "192.0.2.1", "kiosk-1-0123abcd"))
	require.True(t, names.Owns("w", at, "192.0.2.1", ""), "one that never started has no name")
	require.True(t, names.Owns("w", at, "192.0.2.1", "localhost-0123abcd"), "a name that nobody has says nothing")
	require.False(t, names.Owns("w", at, "192.0.2.2", "thief-0123abcd"))
}

func TestTrackSince_KeepsStartTimeWhileStateLasts(t *testing.T) {
	since, start := map[roles.NodeID]time.Time{}, time.Now()
	require.Zero(t, trackSince(since, "a", false, start))
	require.Equal(t, start, trackSince(since, "a", true, start))
	require.Equal(t, start, trackSince(since, "a", true, start.Add(time.Minute)))
	require.Zero(t, trackSince(since, "a", false, start.Add(2*time.Minute)))
	require.Equal(t, start.Add(3*time.Minute), trackSince(since, "a", true, start.Add(3*time.Minute)))
}

func TestEtcdHealth_UsesLastReportOnlyWhileNoEtcdServes(t *testing.T) {
	hosts := map[roles.NodeID]netip.Addr{
		"a": netip.MustParseAddr("10.1.0.1"), "b": netip.MustParseAddr("10.1.0.2"),
		"c": netip.MustParseAddr("10.1.0.3"),
	}
	fact := func(id, host string, learner, reachable bool) EtcdFacts {
		return EtcdFacts{ID: id, Host: host, Learner: learner, Reachable: reachable}
	}
	last := []EtcdFacts{
		fact("a1", "10.1.0.1", false, false), fact("b1", "10.1.0.2", false, false), fact("c1", "10.1.0.3", true, false),
	}
	all := map[roles.NodeID]roles.Health{"a": {Alive: true}, "b": {}, "c": {Alive: true}}
	applyEtcdHealth([]etcdReport{{master: "a", members: last}, {master: "c"}}, hosts, EtcdOwners{}, all)
	require.Equal(t, "b1", all["b"].EtcdMember)
	require.False(t, all["b"].EtcdDead, "who says nothing calls nobody dead")
	require.Equal(t, 2, all["a"].EtcdVoters)
	require.False(t, all["a"].EtcdServing || all["a"].EtcdLearner)
	require.True(t, all["c"].EtcdLearner)
	require.Zero(t, all["c"].EtcdVoters)

	now := []EtcdFacts{fact("a1", "10.1.0.1", false, true), fact("c2", "10.1.0.3", false, true)}
	all = map[roles.NodeID]roles.Health{"a": {Alive: true}, "b": {Alive: true}, "c": {Alive: true}}
	applyEtcdHealth([]etcdReport{{master: "a", members: now}, {master: "b", members: last}, {master: "c", members: now}},
		hosts, EtcdOwners{}, all)
	require.Empty(t, all["b"].EtcdMember, "others say that it is none any more")
	require.Equal(t, "c2", all["c"].EtcdMember)
}

// While a second master joins with a new disk, the first has the only copy, and may fail too.
func TestNeedsDatastoreBackup_IsTrueUntilSecondMasterVotes(t *testing.T) {
	p := roles.DefaultPolicy()
	p.HA, p.AdditionalMasters = true, 1
	state := roles.State{
		Policy: p, Epoch: &roles.Epoch{N: 1, CAHash: "c0ffee", Formed: true}, Members: []roles.Member{{ID: "a"}, {ID: "b"}},
		Roles: map[roles.NodeID]roles.Role{"a": roles.MasterInit, "b": roles.MasterHA},
	}
	a := roles.Health{Alive: true, EtcdMember: "a1"}
	for name, c := range map[string]struct {
		b    roles.Health
		want bool
	}{
		"it has yet to join":    {roles.Health{Alive: true}, true},
		"it learns":             {roles.Health{Alive: true, EtcdMember: "b1", EtcdLearner: true}, true},
		"it votes":              {roles.Health{Alive: true, EtcdMember: "b1"}, false},
		"it is off, and has it": {roles.Health{EtcdMember: "b1"}, false},
	} {
		require.Equal(t, c.want, NeedsDatastoreBackup(state, map[roles.NodeID]roles.Health{"a": a, "b": c.b}), name)
	}
}
