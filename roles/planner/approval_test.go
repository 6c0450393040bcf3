package planner

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Each case is one way in which a node becomes a master of a formed site.
func TestPromotion_RequiresApproval(t *testing.T) {
	openPlace := func(in *roles.Input) { in.State.Members[1].Removed = true }
	worker := func(in *roles.Input) {
		in.State = roles.Apply(in.State, Next(*in).Decisions...)
		require.Equal(t, roles.Worker, in.State.Roles["n"])
	}
	for name, prepare := range map[string]func(*roles.Input){
		"a master is lost": func(in *roles.Input) {
			worker(in)
			in.Health["b"] = roles.Health{DeadFor: time.Hour}
		},
		"an operator replaces a master": func(in *roles.Input) {
			worker(in)
			in.State.Requests = map[roles.NodeID]roles.Request{"b": roles.RequestReplace}
		},
		"a place is open": func(in *roles.Input) { worker(in); openPlace(in) },
		"a new node has the static role": func(in *roles.Input) {
			openPlace(in)
			in.State.Members[len(in.State.Members)-1].StaticRole = roles.Master
		},
		"a new node joins without dynamic roles": func(in *roles.Input) {
			openPlace(in)
			in.State.Policy.DynamicRoles = false
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := roles.Input{State: smallSite(), Health: map[roles.NodeID]roles.Health{}, Self: "a", ObservedFor: time.Hour}
			in.State.Policy.Kubernetes = false
			in.State.Members = append(in.State.Members[:3], roles.Member{ID: "n", Hostname: "n", JoinIndex: 2})
			for _, m := range in.State.Members {
				in.Health[m.ID] = roles.Health{Alive: true, Voter: m.ID != "n"}
			}
			prepare(&in)
			promoted := func(change func(*roles.State)) bool {
				try := in
				try.State = in.State.Clone()
				change(&try.State)
				return roles.Apply(try.State, Next(try).Decisions...).Roles["n"].IsMaster()
			}
			require.False(t, promoted(func(*roles.State) {}))
			require.Contains(t, Next(in).Waiting.Codes(), condition.PromotionRequiresApproval)
			require.True(t, promoted(func(s *roles.State) { s.Members[3].Approved = true }))
			require.True(t, promoted(func(s *roles.State) { s.Policy.PromoteUnapproved = true }))
		})
	}
}

func TestAddresses_LastQuarterIsReservedForApprovedNodes(t *testing.T) {
	in := roles.Input{State: smallSite(), Health: alive("a", "b", "c", "w", "n"), Self: "a", ObservedFor: time.Hour}
	in.State.Policy.Range = netip.MustParsePrefix("10.1.0.0/24")
	in.State.Members = append(in.State.Members, roles.Member{ID: "n", Hostname: "n", JoinIndex: 2})
	addressed := func(next uint64) bool {
		in.State.NextAddress = next
		return roles.Apply(in.State, Next(in).Decisions...).Addresses["n"].IsValid()
	}
	require.True(t, addressed(190))
	require.False(t, addressed(192))
	in.State.Members[len(in.State.Members)-1].Approved = true
	require.True(t, addressed(254))
}
