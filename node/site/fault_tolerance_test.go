package site

import (
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const witness = "witness1-x@192.0.2.9:4849"

var (
	pair      = [2]roles.NodeID{"a", "b"}
	witnessed = &roles.Tiebreaker{N: 1, Masters: pair, Witness: witness, EtcdMember: "f", Joined: true}
)

// siteOfMasters returns a site with the masters "a", "b" and so on, of which the first serve and reach tiebreaker 1. It is
// configured for two masters if it has a tiebreaker, and otherwise for three.
func siteOfMasters(masters, serve int, third *roles.Tiebreaker) *Snapshot {
	policy := roles.DefaultPolicy()
	policy.HA, policy.AdditionalMasters = true, 2
	if third != nil {
		policy.AdditionalMasters = 1
	}
	s := &Snapshot{Self: "a", nodes: nodeTable{byID: map[roles.NodeID]*nodeState{}}, State: roles.State{
		Policy: policy, Tiebreaker: third, Roles: map[roles.NodeID]roles.Role{}, Names: map[roles.NodeID]string{},
	}}
	for i, id := range []roles.NodeID{"a", "b", "c", "d", "e"}[:masters] {
		s.State.Members = append(s.State.Members, roles.Member{ID: id})
		s.State.Roles[id], s.State.Names[id] = roles.MasterHA, string(id)
		s.nodes.byID[id] = &nodeState{
			facts:    Facts{Ready: true, Kubernetes: KubernetesFacts{Serving: true}, Witness: WitnessFacts{Tiebreaker: 1}},
			hasFacts: true, health: roles.Health{Alive: i < serve, EtcdMember: string(id)},
		}
	}
	return s
}

func TestMayStop_DecidesShutdownsAndRestarts(t *testing.T) {
	unchanged := func(_, _ *nodeState) {}
	for name, c := range map[string]struct {
		site    *Snapshot
		but     func(a, b *nodeState)
		mayStop bool
		reboot  condition.Code // what the reboot of "a" waits for
	}{
		"one master":                 {siteOfMasters(1, 1, nil), unchanged, false, ""},
		"two that are left of three": {siteOfMasters(2, 2, nil), unchanged, false, ""},
		"three":                      {siteOfMasters(3, 3, nil), unchanged, true, ""},
		"three, of which one is off": {siteOfMasters(3, 2, nil), unchanged, false, condition.WaitingForOfflineMaster},
		"three, of which this one is broken": {
			siteOfMasters(3, 3, nil), func(a, _ *nodeState) { a.facts.Kubernetes.Serving = false }, true, "",
		},
		"three, of which one does not vote in etcd": {
			siteOfMasters(3, 3, nil), func(_, b *nodeState) { b.health.EtcdLearner = true }, false, condition.RestartAwaitsRedundancy,
		},
		"two and a witness": {siteOfMasters(2, 2, witnessed), unchanged, true, ""},
		"two, before their first tiebreaker": {
			siteOfMasters(2, 2, &roles.Tiebreaker{}), unchanged, false, condition.RestartAwaitsRedundancy,
		},
		"only the other master reaches the witness": {
			siteOfMasters(2, 2, witnessed), func(a, _ *nodeState) { a.facts.Witness = WitnessFacts{} }, true, "",
		},
		"only this master reaches the witness": {
			siteOfMasters(2, 2, witnessed), func(_, b *nodeState) { b.facts.Witness = WitnessFacts{} }, false, condition.RestartAwaitsRedundancy,
		},
		"the answer is about another tiebreaker": {
			siteOfMasters(2, 2, witnessed), func(_, b *nodeState) { b.facts.Witness.Tiebreaker = 2 }, false, condition.RestartAwaitsRedundancy,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := c.site
			c.but(s.nodes.byID["a"], s.nodes.byID["b"])
			require.Equal(t, c.mayStop, s.MayStop("a", ledger.Status{}))
			require.True(t, s.MayStop("worker", ledger.Status{}))
			s.nodes.byID["a"].facts.RestartRequest.Kind = rollout.KindReboot
			require.Equal(t, c.reboot, rollout.RequestWaitReason(s.Rollout(time.Now()), "a").Code)
		})
	}
}

func TestMayStop_CountsRestartingMasterAsDown(t *testing.T) {
	for masters, want := range map[int]bool{3: false, 5: true} {
		s := siteOfMasters(masters, masters, nil)
		s.RolloutState.Leases = map[string]rollout.Lease{"b": {Started: true}}
		s.nodes.byID["b"].health.HoldsLease = true
		require.Equal(t, want, s.MayStop("a", ledger.Status{}))
		require.True(t, s.MayStop("b", ledger.Status{}))
	}
}

func TestFaultTolerance_ReportsSurvivableFailures(t *testing.T) {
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
		"one of two does not reach the witness": {
			2, 2, witnessed, api.FaultTolerance{Masters: 2, Online: 2}, func(b *nodeState) { b.facts.Witness = WitnessFacts{} },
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
			s := siteOfMasters(c.masters, c.serve, c.third)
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
		s.nodes.byID[id] = &nodeState{facts: Facts{Witness: WitnessFacts{Tiebreaker: 2}}, hasFacts: true, health: roles.Health{Alive: true}}
	}
	require.Equal(t, 1, s.FaultTolerance(ledger.Status{Voter: true, Voters: voters}).Failures)
	require.NotEmpty(t, s.FaultTolerance(ledger.Status{Voter: true, Voters: voters[:1]}).Lagging)
}
