package planner

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/roles"
)

// A master that gossip has missed for long may have served etcd until a moment ago.
func TestReplacement_WaitsUntilEtcdHasMissedMasterForTimeout(t *testing.T) {
	in := healthySite()
	timeout := in.State.Policy.ReplaceAfter
	lose(in, "c", 2*timeout)
	lost := in.Health["c"]

	lost.EtcdDeadFor = timeout - time.Second
	in.Health["c"] = lost
	require.True(t, conditiontest.Has(Next(*in).Waiting, condition.ReplacementBlocked.New().About("c")))
	commit(in)
	require.Nil(t, in.State.Replacement)

	lost.EtcdDeadFor = timeout
	in.Health["c"] = lost
	commit(in)
	require.NotNil(t, in.State.Replacement)
	require.Equal(t, roles.NodeID("c"), in.State.Replacement.Old)
}

func TestReplacement_MemberWithoutRoleDoesNotBlockAMaster(t *testing.T) {
	s := smallSite()
	s.Epoch.CAHash, s.Epoch.Formed = "c0ffee", true
	s.Members = append(s.Members, roles.Member{ID: "n", Hostname: "n", JoinIndex: 2})
	s.Requests["n"] = roles.RequestLeave
	master := func(member string) roles.Health {
		return roles.Health{Alive: true, K8sReady: true, CAHash: "c0ffee", EtcdMember: member, EtcdServing: true}
	}
	in := roles.Input{State: s, Self: "a", ObservedFor: time.Hour, Health: map[roles.NodeID]roles.Health{
		"a": master("a"), "b": master("b"), "c": master("c"),
		"w": {Alive: true, AliveFor: time.Hour, K8sReady: true, CAHash: "c0ffee"},
		"n": {Alive: true, Addresses: []netip.Addr{s.Addresses["a"]}}, // gets no address or role, and never stops
	}}
	in.State = roles.Apply(in.State, Next(in).Decisions...)
	require.Equal(t, roles.None, in.State.Roles["n"])
	require.Equal(t, roles.NodeID("n"), in.State.Replacement.Old)

	t.Run("restarts go on", func(t *testing.T) { require.False(t, in.State.IsReplacingMaster()) })
	t.Run("a lost master is replaced", func(t *testing.T) {
		in.Health["c"] = roles.Health{DeadFor: time.Hour, EtcdMember: "c", EtcdDead: true, EtcdDeadFor: time.Hour}
		require.Equal(t, roles.NodeID("c"), roles.Apply(in.State, Next(in).Decisions...).Replacement.Old)
	})
	t.Run("a founding master without a role is a master", func(t *testing.T) {
		founding := in.State.Clone()
		founding.FoundingMasters = append(founding.FoundingMasters, "n")
		require.True(t, founding.IsReplacingMaster())
	})
}
