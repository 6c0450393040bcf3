package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/test"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

func TestWhyNamesWhatASiteLacks(t *testing.T) {
	var voters []peer.ID
	name := map[roles.NodeID]string{}
	state := roles.State{Roles: map[roles.NodeID]roles.Role{}}
	for i := range 3 {
		id := test.RandPeerIDFatal(t)
		voters = append(voters, id)
		name[site.NodeID(id)] = fmt.Sprintf("n%d", i+1)
		state.Roles[site.NodeID(id)] = roles.MasterHA
		state.Members = append(state.Members, roles.Member{ID: site.NodeID(id)})
	}
	worker := test.RandPeerIDFatal(t)
	name[site.NodeID(worker)], state.Roles[site.NodeID(worker)] = "n4", roles.Worker
	n := func(i int) roles.NodeID { return site.NodeID(voters[i-1]) }
	// alive is a health in which only the given masters are seen.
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
	voter := ledger.Status{Voter: true, Voters: voters, HasQuorum: true}
	undecided := ledger.Status{Voter: true, Voters: voters}

	for what, c := range map[string]struct {
		siteView
		want []string
	}{
		"all is well": {siteView: siteView{self: n(1), founded: true, status: voter, health: alive(1, 2, 3)}},
		"a master that is down is named, with what helps": {
			siteView: siteView{self: n(1), founded: true, status: voter, health: alive(1, 3)},
			want:     []string{"master n2 has not been seen for 12s: power it on, or look at its network"},
		},
		"a lost majority names who is missing and how many must come": {
			siteView: siteView{self: n(1), founded: true, status: undecided, health: alive(1)},
			want: []string{"nothing can be decided: 2 of 3 masters must be up, and n2 has not been seen for 12s and n3 has not been seen for 12s; what runs goes on. " +
				"Start 1 of n2 and n3, or, if they never return, run `muster ledger recover` on a master that is left"},
		},
		"a master that has yet to hear who votes names the masters": {
			siteView: siteView{self: n(1), founded: true, status: ledger.Status{Voter: true}, health: alive(1, 2)},
			want:     []string{"the masters are electing a coordinator without n3, which cannot be seen"},
		},
		"all masters lost leave it to any node": {
			siteView: siteView{
				self: site.NodeID(worker), founded: true,
				status: ledger.Status{Voters: voters[:1], Upstream: voters[0]}, health: alive(),
			},
			want: []string{"nothing can be decided: 1 of 1 masters must be up, and n1 has not been seen for 12s; what runs goes on. " +
				"Start n1, or, if it never returns, run `muster ledger recover` on any node"},
		},
		"an election with everybody there says just that": {
			siteView: siteView{self: n(1), founded: true, status: undecided, health: alive(2, 3)},
			want:     []string{"the masters are electing a coordinator"},
		},
		"an election names who is not part of it": {
			siteView: siteView{self: n(1), founded: true, status: undecided, health: alive(1, 2)},
			want:     []string{"the masters are electing a coordinator without n3, which cannot be seen"},
		},
		"a follower without a feed names who could feed it": {
			siteView: siteView{
				self: site.NodeID(worker), founded: true, status: ledger.Status{Voters: voters, HasQuorum: true},
				health: alive(1, 2, 3),
			},
			want: []string{
				"no master can be reached to hear the site's decisions: n1, n2 and n3 should be; what runs goes on",
			},
		},
		"what the planner waits for names whom it is about": {
			siteView: siteView{
				self: n(1), founded: true, status: voter, health: alive(1, 2),
				waiting: condition.List{
					condition.Untyped.New("text", "it has been dead for 5s").About(string(n(3))),
					condition.Untyped.New("text", "it is not Ready yet").About(string(n(1))),
					condition.Untyped.New("text", "1 more master must come"),
				},
			},
			want: []string{"n3: it has been dead for 5s", "this node: it is not Ready yet", "1 more master must come"},
		},
		"a K3s that ends again and again is said by all": {
			siteView: siteView{
				self: n(1), founded: true, status: voter, health: alive(1, 2, 3),
				failing: map[roles.NodeID]string{n(2): "K3s has ended 5 times in a row"},
			},
			want: []string{"n2: K3s has ended 5 times in a row"},
		},
		"a full etcd is said, with what helps": {
			siteView: siteView{self: n(1), founded: true, status: voter, health: alive(1, 2, 3), etcdFull: true},
			want: []string{"nothing can be written to Kubernetes: etcd is full; the masters make room in it every two minutes, and if it fills up again, delete what nobody needs, " +
				"or allow for more by k3s.args `--etcd-arg=quota-backend-bytes=8589934592` on all masters"},
		},
		"an etcd without a majority names the masters without K3s": {
			siteView: siteView{self: n(1), founded: true, status: voter, health: map[roles.NodeID]roles.Health{
				n(1): {Alive: true, EtcdVoters: 3}, n(2): {Alive: true, Stopped: true}, n(3): {Alive: true, Stopped: true},
			}},
			want: []string{"nothing can be written to Kubernetes: etcd needs 2 of its 3 members, and K3s does not run on n2 and n3; " +
				"`muster why` there says what it waits for"},
		},
		"a full disk is said": {
			siteView: siteView{self: n(1), founded: true, health: alive(1, 2, 3), status: ledger.Status{
				Voter: true, Voters: voters, HasQuorum: true, WriteErr: errors.New("no space left on device"),
			}},
			want: []string{"the copy of the decisions cannot be written, is the disk full? (no space left on device)"},
		},
		"a site that went on without this node is said": {
			siteView: siteView{self: n(1), founded: true, health: alive(1, 2, 3), status: ledger.Status{
				Voter: true, Voters: voters, HasQuorum: true, Superseded: 2 << 32, Site: ledger.Site{Generation: 1 << 32},
			}},
			want: []string{"the site was recovered as generation 2-00000000, and this node is of generation 1-00000000: it follows as soon as it reaches a master of the new generation"},
		},
		"a master that hears only workers is told what to do": {
			siteView: siteView{self: n(1), founded: true, health: alive(1, 2, 3), status: ledger.Status{
				Voter: true, Voters: voters, HasQuorum: true, Index: 7, UnverifiedIndex: 9,
			}},
			want: []string{"workers have decisions up to 9, and this node has 7. It accepts decisions only from masters, and none is reachable"},
		},
		"before the first decision the founding explains": {
			siteView: siteView{self: n(1), status: undecided, health: alive(1, 2, 3)},
		},
	} {
		t.Run(what, func(t *testing.T) {
			v := c.siteView
			v.state, v.name = state, func(id roles.NodeID) string { return name[id] }
			require.Equal(t, c.want, v.problems())
		})
	}
}

func TestWhoLostTheOnlyMasterIsSentToTheCopyOfItsData(t *testing.T) {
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
		name:   func(roles.NodeID) string { return "n1" },
	}
	require.Contains(t, strings.Join(view.problems(), "\n"), "if it never returns, go on from a copy of its data")
	view.state.Epoch = nil
	require.Contains(t, strings.Join(view.problems(), "\n"), "if it never returns, run `muster ledger recover`", "there were no data")
}

func TestWhyNamesAFoundingMasterThatWasLostBeforeItEnrolled(t *testing.T) {
	self, lost, online := site.NodeID(test.RandPeerIDFatal(t)), site.NodeID(test.RandPeerIDFatal(t)),
		site.NodeID(test.RandPeerIDFatal(t))
	state := roles.State{FoundingMasters: []roles.NodeID{self, lost, online}, Members: []roles.Member{{ID: self}}}
	require.ElementsMatch(t, state.FoundingMasters, site.WatchedNodes(state))
	view := siteView{
		self: self, founded: true, status: ledger.Status{Voter: true, HasQuorum: true}, state: state,
		health: map[roles.NodeID]roles.Health{
			self: {Alive: true}, lost: {DeadFor: 12 * time.Second}, online: {Alive: true},
		},
		name: func(roles.NodeID) string { return "n2" },
	}
	require.Equal(t, []string{
		"founding master n2 has not taken its role yet, and has not been seen for 12s: power it on, or look at its network",
	}, view.problems())
	view.state.Members = append(view.state.Members, roles.Member{ID: lost})
	require.Empty(t, view.problems())
}

func TestEveryPhaseButRunningSaysSomething(t *testing.T) {
	for phase := range phaseTransitions {
		if phase != api.PhaseRunning {
			require.NotEmpty(t, api.PhaseDescriptions[phase], phase)
		}
	}
}

func TestTheUnhappyAreNeverWithoutASentence(t *testing.T) {
	a := newTestAgent(t, "lonely", loopbackConfig(testToken(t), "", 2))
	agent, err := New(a.opts)
	require.NoError(t, err)
	require.Equal(t, []string{api.PhaseDescriptions[api.PhaseStarting]}, agent.view.status().WaitingFor, "before it runs")
	require.NoError(t, agent.close())

	a.start()
	a.waitUntil("two sentences", func() bool { return len(a.waitingFor()) == 2 })
	reason := a.waitingFor()
	require.Contains(t, reason[0], "1 more node must come to found the site: 1 of 2 here, lonely")
	require.Contains(t, reason[1], `no other node with this token and network_id "kairos" answers`)
}

func TestPeerIDsAreWrittenAsHostnames(t *testing.T) {
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.start()
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning })
	id := a.identity.ID().String()
	require.Equal(t, "founder box has not promised", a.view.replacePeerIDs("founder "+id+" has not promised"))
	other := test.RandPeerIDFatal(t).String()
	require.Equal(t, "founder "+other, a.view.replacePeerIDs("founder "+other), "nothing is known of it")
}

func TestDriftIsAWarningForEachDifference(t *testing.T) {
	own, site := roles.DefaultPolicy(), roles.DefaultPolicy()
	require.Empty(t, driftWarnings(own, site))
	own.Kubernetes, own.MinimumNodes = false, 5
	warnings := driftWarnings(own, site)
	require.Equal(t, []string{
		"this node's configuration differs from the site's policy, which counts: minimum_nodes is 5 instead of 2 (`muster policy show`)",
		"this node's configuration differs from the site's policy, which counts: k3s.enabled is false instead of true (`muster policy show`)",
	}, warnings)
}

func TestWhatNobodyHasWrittenIsNoDrift(t *testing.T) {
	for text, want := range map[string]int{
		"": 0, "minimum_nodes: 5": 0, "replace_after: 15m": 1, "replace_after: 30m": 0, "dynamic_roles: true": 1,
		"auto: {ha: {master_nodes: 1}}": 0, "auto: {ha: {master_nodes: 2}}": 1,
	} {
		c, _, err := config.Parse("c.yaml", []byte("#cloud-config\np2p: {network_token: a, "+text+"}\n"), nil)
		require.NoError(t, err)
		site := member.PolicyOf(c)
		site.MinimumNodes, site.ReplaceAfter, site.DynamicRoles = 2, 30*time.Minute, false
		site.HA, site.AdditionalMasters, site.Witness = true, 1, "witness1-x@192.0.2.9:4849"
		require.Len(t, driftWarnings(desiredPolicy(c, site), site), want, text)
	}
}
