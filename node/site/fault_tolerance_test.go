package site

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

func TestFaultTolerance_ReportsSurvivableFailures(t *testing.T) {
	const witness = "witness1-x@192.0.2.9:4849"
	pair := [2]roles.NodeID{"a", "b"}
	witnessed := &roles.Tiebreaker{N: 1, Masters: pair, Witness: witness, EtcdMember: "f", Joined: true}
	for name, c := range map[string]struct {
		masters int
		serve   int // how many masters serve, from the first
		third   *roles.Tiebreaker
		want    api.FaultTolerance
		but     func(b *nodeState) // modifies the second master
	}{
		"one master": {1, 1, nil, api.FaultTolerance{Masters: 1, Online: 1}, nil},
		"two masters and a witness": {
			2, 2, witnessed, api.FaultTolerance{Failures: 1, Masters: 2, Online: 2, Witness: "192.0.2.9:4849"}, nil,
		},
		"two masters that are left of three": {2, 2, nil, api.FaultTolerance{Masters: 2, Online: 2, PlainMajority: true}, nil},
		"the third member does not vote in etcd yet": {
			2, 2, &roles.Tiebreaker{N: 1, Masters: pair, Witness: witness, EtcdMember: "f"}, api.FaultTolerance{Masters: 2, Online: 2}, nil,
		},
		"the tiebreaker is retiring": {
			2, 2, &roles.Tiebreaker{N: 1, Masters: pair, Witness: witness, EtcdMember: "f", Joined: true, Retiring: true},
			api.FaultTolerance{Masters: 2, Online: 2},
			nil,
		},
		"one of two is lost": {2, 1, witnessed, api.FaultTolerance{Masters: 2, Online: 1}, nil},
		"the second one joins with a new disk": {
			2, 2, witnessed, api.FaultTolerance{Masters: 2, Online: 1, Lagging: "b"}, func(b *nodeState) { b.health.EtcdLearner = true },
		},
		"its Kubernetes answers, and it is not in etcd yet": {
			2, 2, witnessed, api.FaultTolerance{Masters: 2, Online: 1, Lagging: "b"}, func(b *nodeState) { b.health.EtcdMember = "" },
		},
		"the second one has written alone": {
			2, 2, witnessed, api.FaultTolerance{Masters: 2, Online: 1, Lagging: "a"}, func(b *nodeState) { b.facts.Kubernetes.Degraded = true },
		},
		"one does not serve": {
			2, 2, witnessed,
			api.FaultTolerance{Masters: 2, Online: 1, Unready: 1},
			func(b *nodeState) { b.facts.Kubernetes.Serving = false },
		},
		"three masters":              {3, 3, nil, api.FaultTolerance{Failures: 1, Masters: 3, Online: 3}, nil},
		"three, of which one is off": {3, 2, nil, api.FaultTolerance{Masters: 3, Online: 2}, nil},
		"five masters":               {5, 5, nil, api.FaultTolerance{Failures: 2, Masters: 5, Online: 5}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			policy := roles.DefaultPolicy()
			policy.HA, policy.AdditionalMasters = true, 2
			if c.third != nil {
				policy.AdditionalMasters = 1
			}
			s := &Snapshot{Self: "a", nodes: nodeTable{byID: map[roles.NodeID]*nodeState{}}, State: roles.State{
				Policy: policy, Tiebreaker: c.third, Roles: map[roles.NodeID]roles.Role{}, Names: map[roles.NodeID]string{},
			}}
			for i, id := range []roles.NodeID{"a", "b", "c", "d", "e"}[:c.masters] {
				s.State.Members = append(s.State.Members, roles.Member{ID: id})
				s.State.Roles[id], s.State.Names[id] = roles.MasterHA, string(id)
				if i < c.serve {
					s.nodes.byID[id] = &nodeState{
						facts: Facts{Kubernetes: KubernetesFacts{Serving: true}}, hasFacts: true, health: roles.Health{Alive: true, EtcdMember: string(id)},
					}
				}
			}
			if c.but != nil {
				c.but(s.nodes.byID["b"])
			}
			require.Equal(t, c.want, s.FaultTolerance(ledger.Status{}))
		})
	}
}

// A new voter is in the ledger before it votes in Raft. Relying on it earlier would lose quorum.
func TestFaultTolerance_IsZeroUntilAllVotersAreActive(t *testing.T) {
	voters := []peer.ID{"a", "b"}
	s := &Snapshot{nodes: nodeTable{byID: map[roles.NodeID]*nodeState{}}, State: roles.State{
		Tiebreaker: &roles.Tiebreaker{N: 2, Masters: [2]roles.NodeID{NodeID(voters[0]), NodeID(voters[1])}, Witness: "witness1-x@192.0.2.9:4849"},
		Roles:      map[roles.NodeID]roles.Role{},
	}}
	for _, voter := range voters {
		id := NodeID(voter)
		s.State.Members, s.State.Roles[id] = append(s.State.Members, roles.Member{ID: id}), roles.MasterHA
		s.nodes.byID[id] = &nodeState{hasFacts: true, health: roles.Health{Alive: true}}
	}
	require.Equal(t, 1, s.FaultTolerance(ledger.Status{Voter: true, Voters: voters, Tiebreaker: 2, TiebreakerVotes: true}).Failures)
	require.Zero(t, s.FaultTolerance(ledger.Status{Voter: true, Voters: voters, Tiebreaker: 1, TiebreakerVotes: true}).Failures)
	require.NotEmpty(t, s.FaultTolerance(ledger.Status{Voter: true, Voters: voters[:1], Tiebreaker: 2, TiebreakerVotes: true}).Lagging)
}
