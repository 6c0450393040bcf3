package ledger

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	metrics "github.com/hashicorp/go-metrics/compat"
	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/roles"
)

// setMasters commits the given roles through the coordinator.
func (s *testSite) setMasters(wanted map[*testNode]roles.Role) {
	s.t.Helper()
	c := s.coordinator()
	txn := decisions.Txn{}
	for n, role := range wanted {
		value, err := roles.EncodeRecord(roles.RoleRecord{Role: role})
		require.NoError(s.t, err)
		txn = txn.Set(roles.RoleKey(nodeID(n.id())), value)
	}
	_, err := c.Ledger.Propose(testContext(s.t), txn)
	require.NoError(s.t, err)
}

// waitForVoters reconciles the voters, as the coordinator's agent does, until they match want.
func (s *testSite) waitForVoters(want ...*testNode) {
	s.t.Helper()
	var ids []peer.ID
	for _, n := range want {
		ids = append(ids, n.id())
	}
	eventually(s.t, "the voters are the masters", func() bool {
		c := s.coordinator()
		_, err := c.Ledger.ReconcileVoters(testContext(s.t), Masters(c.Ledger.View()), 0)
		if err != nil {
			s.t.Log(err)
			return false
		}
		v := c.Ledger.currentVoter()
		if v == nil {
			return false
		}
		servers := v.Servers()
		if len(servers) != len(want) {
			return false
		}
		for _, server := range servers {
			id, _ := voter.PeerOf(server.ID)
			if server.Suffrage != raft.Voter || !containsID(ids, id) {
				return false
			}
		}
		return true
	})
}

func containsID(ids []peer.ID, id peer.ID) bool {
	for _, other := range ids {
		if other == id {
			return true
		}
	}
	return false
}

func TestReconcileVoters_FollowsMasterChanges(t *testing.T) {
	s := newSite(t, 4, 3).found()
	c := s.coordinator()
	var dead, worker *testNode
	for _, n := range s.nodes {
		switch {
		case n.Ledger.currentVoter() == nil:
			worker = n
		case n != c && dead == nil:
			dead = n
		}
	}
	dead.stop()
	s.setMasters(map[*testNode]roles.Role{dead: roles.Worker, worker: roles.MasterHA})
	require.NoError(t, worker.Ledger.SetVoter(true))
	require.NoError(t, worker.Ledger.SetVoter(true), "idempotent")

	var masters []*testNode
	for _, n := range s.nodes {
		if n != dead {
			masters = append(masters, n)
		}
	}
	s.waitForVoters(masters...)

	// The new voter takes part in commits, even after a restart.
	worker.stop()
	worker.restart()
	_, err := worker.Ledger.Propose(testContext(t), dnsTxn("a.example", "192.0.2.1", 0))
	require.NoError(t, err)
	eventually(t, "it is a voter", func() bool { return len(worker.Ledger.Status().Voters) == 3 })

	// The replaced master returns as a voter, learns of its removal and becomes a follower.
	dead.restart()
	eventually(t, "it catches up on missed entries", func() bool {
		_, known := dead.Ledger.View().Get(roles.DNSKey("a.example"))
		return known && isInSync(dead.Ledger.Status())
	})
	require.NotContains(t, Masters(dead.Ledger.View()), dead.id())
	eventually(t, "it learns that it is no longer a voter", func() bool { return !dead.Ledger.InRaftConfig() })
	require.NoError(t, dead.Ledger.SetVoter(false))
	index, err := worker.Ledger.Propose(testContext(t), dnsTxn("b.example", "192.0.2.1", 0))
	require.NoError(t, err)
	s.waitForIndex(index)
	dead.stop()
	dead.restart()
	require.False(t, dead.Ledger.Status().Voter)

	// It can be promoted again, as a new Raft server.
	s.setMasters(map[*testNode]roles.Role{dead: roles.MasterHA, worker: roles.Worker})
	require.NoError(t, dead.Ledger.SetVoter(true))
	masters = masters[:0]
	for _, n := range s.nodes {
		if n != worker {
			masters = append(masters, n)
		}
	}
	require.True(t, worker.Ledger.InRaftConfig(), "no longer a master, but still one of three voters")
	s.waitForVoters(masters...)
	eventually(t, "it is removed from the voters", func() bool { return !worker.Ledger.InRaftConfig() })
	require.NoError(t, worker.Ledger.SetVoter(false))
	_, err = dead.Ledger.Propose(testContext(t), dnsTxn("c.example", "192.0.2.1", 0))
	require.NoError(t, err)
}

// B's role moves to D while C is off, and A fails before C has returned. C and D are a majority of the voters.
func TestElection_SucceedsWithVoterThatMissedRoleMove(t *testing.T) {
	repairtest.SkipSyncs(t)
	for name, knowsRoles := range map[string]bool{"it knows the new roles": true, "it knows nothing": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, 4, 3).found()
				a, d := s.coordinator(), s.nodes[3]
				others := slices.DeleteFunc(slices.Clone(s.nodes[:3]), func(n *testNode) bool { return n == a })
				b, c := others[0], others[1]
				s.waitForIndex(a.Index())
				if !knowsRoles {
					c.stop()
				}
				s.setMasters(map[*testNode]roles.Role{b: roles.Worker, d: roles.MasterHA})
				s.waitForIndex(a.Index())
				c.stop()
				require.NoError(t, d.SetVoter(true))
				s.waitForVoters(a, c, d)
				b.stop()
				a.stop()

				c.restart()
				require.Same(t, d, s.coordinator())
				_, err := c.Propose(testContext(t), dnsTxn("a.example", "192.0.2.1", 0))
				require.NoError(t, err)
			})
		})
	}
}

// dispatchHooks is a metrics sink that runs in Raft's main goroutine, before the leader appends an entry and after it
// has begun to replicate it. Raft calls no other code of ours at the second point.
type dispatchHooks struct {
	*metrics.BlackholeSink
	before, after func()
}

func (h dispatchHooks) SetGaugeWithLabels(key []string, _ float32, _ []metrics.Label) {
	if slices.Contains(key, "dispatchNumLogs") {
		h.before()
	}
}

func (h dispatchHooks) AddSampleWithLabels(key []string, _ float32, _ []metrics.Label) {
	if slices.Contains(key, "dispatchLog") {
		h.after()
	}
}

// setMetricsSink replaces the sink of all Raft servers in the process.
func setMetricsSink(t *testing.T, sink metrics.MetricSink) {
	_, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}, sink)
	require.NoError(t, err)
}

// B's role moves to D while C is off, so D's promotion needs the votes of A, B and D. D acknowledges it before Raft on A
// has switched to the new configuration, and B afterwards.
func TestReconcileVoters_PromotesVoterThatAcknowledgesEarly(t *testing.T) {
	repairtest.SkipSyncs(t)
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 4, 3).found()
		a, d := s.coordinator(), s.nodes[3]
		others := slices.DeleteFunc(slices.Clone(s.nodes[:3]), func(n *testNode) bool { return n == a })
		b, c := others[0], others[1]
		s.setMasters(map[*testNode]roles.Role{b: roles.Worker, d: roles.MasterHA})
		s.waitForIndex(a.Index())
		c.stop()
		require.NoError(t, d.SetVoter(true))

		var cut, healed atomic.Bool
		blackhole := &metrics.BlackholeSink{}
		defer setMetricsSink(t, blackhole)
		setMetricsSink(t, dispatchHooks{
			BlackholeSink: blackhole,
			before: func() {
				s.net.Cut(a.id(), b.id())
				cut.Store(true)
			},
			after: func() {
				time.Sleep(time.Millisecond) // virtual time passes only once D's answer has been processed
				s.net.Heal()
				healed.Store(true)
			},
		})
		s.waitForVoters(a, c, d)
		require.True(t, cut.Load() && healed.Load(), "Raft no longer calls both hooks")
	})
}

// isInSync is the agent's criterion for an up-to-date replica.
func isInSync(s Status) bool { return s.HasQuorum && s.Lag == 0 && s.Upstream != "" }

func TestSetVoter_UsesNewServerIDAfterDemotion(t *testing.T) {
	s := newSite(t, 2, 1).found()
	worker := s.nodes[0]
	if worker.Ledger.currentVoter() != nil {
		worker = s.nodes[1]
	}
	require.NoError(t, worker.Ledger.SetVoter(true))
	first := worker.Ledger.currentVoter().Self()
	require.NoError(t, worker.Ledger.SetVoter(false))
	require.NoError(t, worker.Ledger.SetVoter(true))
	require.NotEqual(t, first, worker.Ledger.currentVoter().Self(), "a new storage incarnation is a new Raft server")
}
