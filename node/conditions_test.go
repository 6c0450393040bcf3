package node

import (
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/test"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

func TestSiteConditions_DescribeSiteProblems(t *testing.T) {
	var voters []peer.ID
	state := roles.State{Roles: map[roles.NodeID]roles.Role{}}
	for range 3 {
		id := test.RandPeerIDFatal(t)
		voters = append(voters, id)
		state.Roles[site.NodeID(id)] = roles.MasterHA
		state.Members = append(state.Members, roles.Member{ID: site.NodeID(id)})
	}
	worker := test.RandPeerIDFatal(t)
	state.Roles[site.NodeID(worker)] = roles.Worker
	n := func(i int) roles.NodeID { return site.NodeID(voters[i-1]) }
	// alive returns a health map in which only the given masters are alive.
	alive := func(seen ...int) map[roles.NodeID]roles.Health {
		h := map[roles.NodeID]roles.Health{site.NodeID(worker): {Alive: true}}
		for _, v := range voters {
			h[site.NodeID(v)] = roles.Health{DeadFor: 12*time.Second + 345*time.Millisecond}
		}
		for _, i := range seen {
			h[n(i)] = roles.Health{Alive: true}
		}
		return h
	}
	ids := func(numbers ...int) (all []string) {
		for _, i := range numbers {
			all = append(all, string(n(i)))
		}
		return all
	}
	unreachable := func(i int) condition.Condition {
		return condition.NodeUnreachable.New("duration", "12s").About(string(n(i)))
	}
	planned := condition.List{condition.PhaseInstalling.New().About(string(n(1))), condition.PhaseJoining.New()}
	voter := ledger.Status{Voter: true, Voters: voters, HasQuorum: true}
	undecided := ledger.Status{Voter: true, Voters: voters}

	for what, c := range map[string]struct {
		siteView
		want condition.List
	}{
		"healthy": {siteView: siteView{self: n(1), founded: true, status: voter, health: alive(1, 2, 3)}},
		"a master that is down is named, with what helps": {
			siteView: siteView{self: n(1), founded: true, status: voter, health: alive(1, 3)},
			want:     condition.List{unreachable(2)},
		},
		"a lost majority names who is missing and how many must come": {
			siteView: siteView{self: n(1), founded: true, status: undecided, health: alive(1)},
			want:     condition.List{condition.QuorumLost.New("required", 2, "total", 3, "missing", 1, "nodes", ids(2, 3)), unreachable(2), unreachable(3)},
		},
		"a master that has just started cannot tell whether the quorum is lost": {
			siteView: siteView{self: n(1), founded: true, status: undecided, health: alive(1), isStarting: true},
			want:     condition.List{condition.CoordinatorElection.New()},
		},
		"a master that has yet to hear who votes names the masters": {
			siteView: siteView{self: n(1), founded: true, status: ledger.Status{Voter: true}, health: alive(1, 2)},
			want:     condition.List{condition.CoordinatorElection.New(), unreachable(3)},
		},
		"a master that lost its log does not count towards an election": {
			siteView: siteView{self: n(1), founded: true, status: ledger.Status{Voter: true, AwaitsVote: true}, health: alive(1, 2)},
			want:     condition.List{condition.LedgerVoteMissing.New(), unreachable(3)},
		},
		"all masters lost leave it to any node": {
			siteView: siteView{
				self: site.NodeID(worker), founded: true,
				status: ledger.Status{Voters: voters[:1], Upstream: voters[0]}, health: alive(2),
			},
			want: condition.List{condition.QuorumLost.New("required", 1, "total", 1, "missing", 1, "nodes", ids(1)), unreachable(1)},
		},
		"an election with everybody there says just that": {
			siteView: siteView{self: n(1), founded: true, status: undecided, health: alive(2, 3)},
			want:     condition.List{condition.CoordinatorElection.New()},
		},
		"an election names who is not part of it": {
			siteView: siteView{self: n(1), founded: true, status: undecided, health: alive(1, 2)},
			want:     condition.List{condition.CoordinatorElection.New(), unreachable(3)},
		},
		"a follower without a feed names who could feed it": {
			siteView: siteView{
				self: site.NodeID(worker), founded: true, status: ledger.Status{Voters: voters, HasQuorum: true},
				health: alive(1, 2, 3),
			},
			want: condition.List{condition.LedgerUnreachable.New("masters", condition.IDs(state.Masters()))},
		},
		"what the planner waits for names whom it is about": {
			siteView: siteView{
				self: n(1), founded: true, status: voter, health: alive(1, 2),
				reported: planned,
			},
			want: append(slices.Clone(planned), unreachable(3)),
		},
		"a full etcd is said, with what helps": {
			siteView: siteView{self: n(1), founded: true, status: voter, health: alive(1, 2, 3), etcdFull: true},
			want:     condition.List{condition.EtcdFull.New()},
		},
		"an etcd without a majority names the masters without K3s": {
			siteView: siteView{self: n(1), founded: true, status: voter, health: map[roles.NodeID]roles.Health{
				n(1): {Alive: true, EtcdVoters: 3}, n(2): {Alive: true, Stopped: true}, n(3): {Alive: true, Stopped: true},
			}},
			want: condition.List{condition.EtcdQuorumLost.New("needed", 2, "total", 3, "nodes", slices.Sorted(slices.Values(ids(2, 3))))},
		},
		"a full disk is said": {
			siteView: siteView{self: n(1), founded: true, health: alive(1, 2, 3), status: ledger.Status{
				Voter: true, Voters: voters, HasQuorum: true, WriteErr: syscall.ENOSPC,
			}},
			want: condition.List{condition.DiskFull.New("error", syscall.ENOSPC)},
		},
		"another write error is not blamed on the disk's space": {
			siteView: siteView{self: n(1), founded: true, health: alive(1, 2, 3), status: ledger.Status{
				Voter: true, Voters: voters, HasQuorum: true, WriteErr: syscall.EIO,
			}},
			want: condition.List{condition.StateWriteFailed.New("error", syscall.EIO)},
		},
		"a site that went on without this node is said": {
			siteView: siteView{self: n(1), founded: true, health: alive(1, 2, 3), status: ledger.Status{
				Voter: true, Voters: voters, HasQuorum: true, Superseded: 2 << 32, Site: ledger.Site{Generation: 1 << 32},
			}},
			want: condition.List{condition.TypeRecovering.Pending("replaced", "new", "2-00000000", "current", "1-00000000")},
		},
		"a master that hears only workers is told what to do": {
			siteView: siteView{self: n(1), founded: true, health: alive(1, 2, 3), status: ledger.Status{
				Voter: true, Voters: voters, HasQuorum: true, Index: 7, UnverifiedIndex: 9,
			}},
			want: condition.List{condition.TypeLedgerUnavailable.Warning("behind", "available", 9, "index", 7)},
		},
		"before the first decision the founding explains": {
			siteView: siteView{self: n(1), status: undecided, health: alive(1, 2, 3)},
		},
	} {
		t.Run(what, func(t *testing.T) {
			v := c.siteView
			v.state = state
			conditiontest.MatchAll(t, c.want, slices.Concat(v.reported, v.conditions()))
		})
	}
}

func TestSiteConditions_DegradeTheSiteButNotTheNode(t *testing.T) {
	witness := "witness1-x@192.0.2.9:4849"
	remove := func(v *siteView) { v.state.Members[1].Removed = true }
	for name, c := range map[string]struct {
		change func(*siteView)
		want   []condition.Code
	}{
		"two masters, as configured": {func(*siteView) {}, nil},
		"one master, as configured":  {func(v *siteView) { remove(v); v.state.Policy = roles.DefaultPolicy() }, nil},
		"a master was removed":       {remove, []condition.Code{condition.MasterSlotsOpen}},
		"the planner knows more about the vacancy": {
			func(v *siteView) { remove(v); v.reported = condition.MasterSlotsRequireNodes.New().List() },
			[]condition.Code{condition.MasterSlotsRequireNodes},
		},
		"a worker is offline": {
			func(v *siteView) { v.health["w"] = roles.Health{} }, []condition.Code{condition.NodeUnreachable},
		},
		"the planner knows more about an offline master": {
			func(v *siteView) {
				v.health["b"], v.reported = roles.Health{}, condition.ReplacementScheduled.New().About("b").List()
			},
			[]condition.Code{condition.ReplacementScheduled},
		},
		"the witness does not vote": {
			func(v *siteView) { v.state.Tiebreaker = nil }, []condition.Code{condition.WitnessNotVoting},
		},
		"a worker claims the serial number of a running master": {
			func(v *siteView) { v.state.Members[1].Serial, v.state.Members[2].Serial = "S1", "S1" },
			[]condition.Code{condition.HardwareClaimed},
		},
		"two machines have a worker's key": {
			func(v *siteView) { v.health["w"] = roles.Health{Alive: true, Conflict: true} },
			[]condition.Code{condition.IdentityConflict},
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := siteView{
				self: "a", founded: true, status: ledger.Status{Voter: true, HasQuorum: true},
				state: roles.State{
					Policy: roles.DefaultPolicy(), Members: []roles.Member{{ID: "a"}, {ID: "b"}, {ID: "w"}},
					Roles: map[roles.NodeID]roles.Role{"a": roles.MasterInit, "b": roles.MasterHA, "w": roles.Worker},
				},
				health: map[roles.NodeID]roles.Health{"a": {Alive: true}, "b": {Alive: true}, "w": {Alive: true}},
			}
			v.state.Policy.HA, v.state.Policy.AdditionalMasters = true, 1
			v.state.Policy.Witness = witness
			v.state.Tiebreaker = &roles.Tiebreaker{N: 1, Masters: [2]roles.NodeID{"a", "b"}, Witness: witness}
			c.change(&v)
			require.Equal(t, c.want, slices.Concat(v.reported, v.conditions()).Codes())
		})
	}
}

func TestSiteConditions_ReportDatastoreOfLostOnlyMaster(t *testing.T) {
	master, worker := test.RandPeerIDFatal(t), test.RandPeerIDFatal(t)
	lost := site.NodeID(master)
	view := siteView{
		self: site.NodeID(worker), founded: true, status: ledger.Status{Voters: []peer.ID{master}, Upstream: master},
		state: roles.State{
			Policy:  roles.DefaultPolicy(),
			Epoch:   &roles.Epoch{N: 1, Init: lost, CAHash: "c0ffee", Formed: true},
			Members: []roles.Member{{ID: lost}, {ID: site.NodeID(worker)}},
			Roles:   map[roles.NodeID]roles.Role{lost: roles.Master, site.NodeID(worker): roles.Worker},
		},
		health: map[roles.NodeID]roles.Health{lost: {DeadFor: time.Minute}, site.NodeID(worker): {Alive: true}},
	}
	require.True(t, view.conditions().Has(condition.DatastoreUnreachable))
	view.state.Epoch = nil
	require.Equal(t, []condition.Code{condition.QuorumLost, condition.NodeUnreachable}, view.conditions().Codes(), "there was no data")

	view.state.Members = append(view.state.Members, roles.Member{ID: site.NodeID(test.RandPeerIDFatal(t))})
	require.Equal(t, []condition.Code{condition.LedgerUnreachable}, view.conditions().Codes(),
		"a worker that reaches nobody cannot tell whether the master is lost")
}

func TestSiteConditions_ReportFounderLostBeforeEnrolment(t *testing.T) {
	self, lost, online := site.NodeID(test.RandPeerIDFatal(t)), site.NodeID(test.RandPeerIDFatal(t)),
		site.NodeID(test.RandPeerIDFatal(t))
	state := roles.State{FoundingMasters: []roles.NodeID{self, lost, online}, Members: []roles.Member{{ID: self}}}
	require.ElementsMatch(t, state.FoundingMasters, site.WatchedNodes(state))
	view := siteView{
		self: self, founded: true, status: ledger.Status{Voter: true, HasQuorum: true}, state: state,
		health: map[roles.NodeID]roles.Health{
			self: {Alive: true}, lost: {DeadFor: 12 * time.Second}, online: {Alive: true},
		},
	}
	require.Equal(t, condition.FounderUnreachable.New("duration", "12s").About(string(lost)).List(), view.conditions())
	view.state.Members = append(view.state.Members, roles.Member{ID: lost})
	require.Equal(t, []condition.Code{condition.NodeUnreachable}, view.conditions().Codes())
}

func TestPhase_HasBlockingConditionUnlessRunning(t *testing.T) {
	for phase := range phaseTransitions {
		if phase != api.PhaseRunning {
			require.NotEmpty(t, phase.Condition().List().RootCauses(nil).Blocking(), phase)
		}
	}
}

func TestAgentConditions_ExplainWhyNodeIsNotRunning(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "lonely", loopbackConfig(testToken(t), "", 2))
	agent, err := New(a.opts)
	require.NoError(t, err)
	require.Equal(t, condition.PhaseStarting.New().List().RootCauses(nil), agent.view.conditions().Blocking(), "before it runs")
	require.NoError(t, agent.close())

	a.start()
	a.waitUntil("two sentences", func() bool { return len(a.waitingFor()) == 2 })
	reports := a.status().Conditions.Blocking()
	require.Equal(t, condition.TooFewNodes, reports[0].Code)
	require.Equal(t, "1", reports[0].Args["missing"])
	require.Contains(t, reports[0].Args["names"], "lonely")
	require.Equal(t, condition.NoPeers, reports[1].Code)
	require.Equal(t, "kairos", reports[1].Args["network_id"])
}

func TestAgentConditions_ShowHostnamesForPeerIDs(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.start()
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning })
	id := a.identity.ID().String()
	require.Equal(t, "box", a.view.nodeName(id))
	other := test.RandPeerIDFatal(t)
	require.Equal(t, identity.ShortID(other), a.view.nodeName(other.String()), "nothing is known of it")
	a.loop.Raise(condition.IdentityConflict.New().About(id))
	own, _ := a.conditions().Find(condition.IdentityConflict)
	require.Equal(t, condition.IdentityConflict.New().Report(nil), own, "a node does not name itself")
}

func TestPolicyDrift_ReportsEachDifference(t *testing.T) {
	own, site := roles.DefaultPolicy(), roles.DefaultPolicy()
	require.Empty(t, policyDrift(own, site))
	own.Kubernetes, own.MinimumNodes = false, 5
	warnings := policyDrift(own, site)
	require.Equal(t, condition.List{
		condition.PolicyDrift.New("difference", "minimum_nodes is 5 instead of 2"),
		condition.PolicyDrift.New("difference", "k3s.enabled is false instead of true"),
	}, warnings)
}

func TestPolicyDrift_IgnoresDefaultSettings(t *testing.T) {
	const witness = "witness1-aaaaaaaaaaaaaaaaaaaaaaaaaa@192.0.2.9:4849"
	for text, want := range map[string]int{
		"": 0, "minimum_nodes: 5": 0, "replace_after: 15m": 1, "replace_after: 30m": 0, "dynamic_roles: true": 1,
		"auto: {ha: {master_nodes: 1}}, witness: " + witness: 0, "auto: {ha: {master_nodes: 2}}": 1,
	} {
		c, _, err := config.Parse("c.yaml", []byte("#cloud-config\np2p: {network_token: a, "+text+"}\n"), nil)
		require.NoError(t, err)
		site := member.PolicyOf(c)
		site.MinimumNodes, site.ReplaceAfter, site.DynamicRoles = 2, 30*time.Minute, false
		site.HA, site.AdditionalMasters, site.Witness = true, 1, witness
		site.Auto, site.VIP = false, netip.MustParseAddr("192.0.2.10")
		require.Len(t, policyDrift(desiredPolicy(c, site), site), want, text)
	}
}

func TestSiteConditions_NameOverlapInsteadOfAdvisingRecovery(t *testing.T) {
	master, worker := site.NodeID(test.RandPeerIDFatal(t)), site.NodeID(test.RandPeerIDFatal(t))
	ip := netip.MustParseAddr
	state := roles.State{
		Policy:    roles.Policy{Range: netip.MustParsePrefix("10.1.0.0/16")},
		Members:   []roles.Member{{ID: master}, {ID: worker}},
		Roles:     map[roles.NodeID]roles.Role{master: roles.Master, worker: roles.Worker},
		Addresses: map[roles.NodeID]netip.Addr{master: ip("10.1.0.1"), worker: ip("10.1.0.2")},
	}
	// onWorker returns what the worker reports when it has this LAN address.
	onWorker := func(address string, masterAlive bool) condition.Reports {
		own := netip.MustParsePrefix(address)
		view := siteView{
			self: worker, founded: true, state: state, status: ledger.Status{HasQuorum: masterAlive, Upstream: "master"},
			health: map[roles.NodeID]roles.Health{
				master: {Alive: masterAlive},
				worker: {Alive: true, LANs: []netip.Prefix{own.Masked()}, Addresses: []netip.Addr{own.Addr()}},
			},
		}
		return view.conditions().RootCauses(nil)
	}

	harmless := onWorker("10.1.3.2/21", true)
	require.True(t, harmless.Has(condition.MeshRangeOverlap))
	require.Empty(t, harmless.Blocking())

	for _, address := range []string{"10.1.0.1/21", "10.1.3.2/21"} { // in the second case, the master may be at 10.1.0.2
		cutOff := onWorker(address, false)
		require.Equal(t, address == "10.1.0.1/21", cutOff.Has(condition.MeshAddressConflict))
		require.True(t, cutOff.Has(condition.QuorumLostInOverlap))
		require.NotContains(t, cutOff.Paragraph(), "recover")
	}
	require.True(t, onWorker("10.1.20.2/24", false).Has(condition.QuorumLost), "no address can collide")
}

func TestSiteConditions_CountTheWitnessOfTwoMasters(t *testing.T) {
	voters := []peer.ID{"a", "b"}
	self := site.NodeID(voters[0])
	view := siteView{
		self: self, founded: true, status: ledger.Status{Voter: true, Voters: voters},
		state:  roles.State{Tiebreaker: &roles.Tiebreaker{Witness: "witness1-x@192.0.2.9:4849"}},
		health: map[roles.NodeID]roles.Health{self: {Alive: true}},
	}
	text := view.quorumConditions().RootCauses(nil).Paragraph()
	require.Contains(t, text, "192.0.2.9:4849")
	require.NotContains(t, text, "2 of 2")
}
