package coordinator

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// lanSite adds a fake etcd to a site off the mesh.
type lanSite struct {
	*controllertest.LANSite
	t       *testing.T
	cluster *fakeEtcdCluster
}

func newLANSite(t *testing.T) *lanSite {
	return &lanSite{LANSite: controllertest.NewLANSite(t), t: t, cluster: &fakeEtcdCluster{}}
}

func (s *lanSite) ReconcileVoters(context.Context, []peer.ID, int) (map[peer.ID]condition.Condition, error) {
	return nil, nil
}

// nodeView is the site as one node sees it.
type nodeView struct {
	site *lanSite
	node string
}

func (v nodeView) Snapshot() (*site.Snapshot, error) { return v.site.SnapshotOf(v.node), nil }

// changeCluster runs one step of the replacement controller on a node's snapshot.
func (s *lanSite) changeCluster(on string) {
	r := &Replacement{
		Env: controllertest.Env(s), Raft: s, Cluster: s.cluster, K3s: &controllertest.K3s{Serving: true},
		Site: nodeView{s, on},
	}
	_, err := r.reconcileCluster(s.t.Context(), s.SnapshotOf(on))
	require.NoError(s.t, err)
}

// fakeEtcdCluster records what is removed from it.
type fakeEtcdCluster struct {
	members      []admin.EtcdMember
	deletedNodes []string
	lostVolumes  []string // by the name of their node
}

func (c *fakeEtcdCluster) CheckQuorum(context.Context) error { return nil }

func (c *fakeEtcdCluster) Members(context.Context) ([]admin.EtcdMember, error) {
	return slices.Clone(c.members), nil
}

func (c *fakeEtcdCluster) RemoveMember(_ context.Context, id uint64) error {
	c.members = slices.DeleteFunc(c.members, func(m admin.EtcdMember) bool { return m.ID == id })
	return nil
}

func (c *fakeEtcdCluster) DeleteNode(_ context.Context, name string, _ func(context.Context) error) error {
	c.deletedNodes = append(c.deletedNodes, name)
	return nil
}

func (c *fakeEtcdCluster) MarkVolumesLost(_ context.Context, name, _ string, _ func(context.Context) error) error {
	c.lostVolumes = append(c.lostVolumes, name)
	return nil
}

// withEtcd gives the site an etcd of m1 and the given members, and has m1 report it.
func (s *lanSite) withEtcd(members ...admin.EtcdMember) []admin.EtcdMember {
	all := append([]admin.EtcdMember{{ID: 1, Name: "m1-0123abcd", Host: "192.0.2.1", Reachable: true}}, members...)
	s.cluster.members = slices.Clone(all)
	f := site.Facts{VPN: controllertest.Underlay("192.0.2.1")}
	for _, m := range all {
		f.Kubernetes.Etcd = append(f.Kubernetes.Etcd,
			site.EtcdFacts{ID: m.HexID(), Host: m.Host, Name: m.Name, Learner: m.Learner, Reachable: m.Reachable})
	}
	s.Publish("m1", f)
	return all
}

func TestReplacement_WorkerFactsSelectNoEtcdMember(t *testing.T) {
	for name, victim := range map[string]admin.EtcdMember{
		"third member":     {ID: 2, Name: "witness", Host: "127.0.0.1", Tiebreaker: true},
		"joining master":   {ID: 2, Host: "192.0.2.2", Learner: true},
		"unassigned name":  {ID: 2, Name: "localhost-0123abcd", Host: "192.0.2.2"},
		"another's member": {ID: 2, Name: "m2-0123abcd", Host: "192.0.2.2"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newLANSite(t)
			members := s.withEtcd(victim)
			worker := s.Join("w", roles.Worker)
			s.Publish("w", site.Facts{VPN: controllertest.Underlay(victim.Host), Kubernetes: site.KubernetesFacts{Stopped: true}})
			s.Put(roles.RequestKey(worker), roles.RequestRecord{Action: roles.RequestLeave})

			for _, d := range planner.Next(s.SnapshotOf("m1").Input(time.Now())).Decisions {
				if open, ok := d.(roles.OpenReplacement); ok {
					s.Put(roles.KeyReplacement, open.Replacement)
				}
			}
			for range 3 { // begin, record a member that was found late, remove it
				s.changeCluster("m1")
			}
			require.Equal(t, members, s.cluster.members)
			require.Equal(t, roles.StepRemoved, s.SnapshotOf("m1").State.Replacement.Step)
		})
	}
}

func TestReplacement_ClearsOnlyTheNodesOwnEtcdMember(t *testing.T) {
	for name, c := range map[string]struct {
		role    roles.Role
		member  admin.EtcdMember
		removed bool
	}{
		"master, named member":    {roles.MasterHA, admin.EtcdMember{Name: "m2-0123abcd", Host: "192.0.2.2"}, true},
		"master, unnamed member":  {roles.MasterHA, admin.EtcdMember{Host: "192.0.2.2"}, true},
		"master, third member":    {roles.MasterHA, admin.EtcdMember{Name: "witness", Host: "127.0.0.1"}, false},
		"demoted, named member":   {roles.Worker, admin.EtcdMember{Name: "m2-0123abcd", Host: "192.0.2.2"}, true},
		"demoted, joining master": {roles.Worker, admin.EtcdMember{Host: "192.0.2.3"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newLANSite(t)
			c.member.ID = 2
			s.withEtcd(c.member)
			s.Put(roles.RoleKey(s.ID("m2")), roles.RoleRecord{Role: c.role, RoleGeneration: 1})
			s.Publish("m2", site.Facts{VPN: controllertest.Underlay(c.member.Host), Kubernetes: site.KubernetesFacts{RoleGeneration: 1}})
			s.changeCluster("m1")
			require.Equal(t, []string{"m2"}, s.cluster.deletedNodes)
			require.Equal(t, c.removed, len(s.cluster.members) == 1)
		})
	}
}

// A removal that has begun cannot be cancelled, so it would block every replacement of a master.
func TestReplacement_WorkerCannotStallARemovalThatHasBegun(t *testing.T) {
	for role, want := range map[roles.Role]roles.ReplacementStep{
		roles.Worker: roles.StepRemoved, roles.MasterHA: roles.StepRemove,
	} {
		s := newLANSite(t)
		s.Put(roles.KeyReplacement, roles.Replacement{Old: s.Join("n", role), Step: roles.StepRemove, Started: true})
		s.Publish("n", site.Facts{Kubernetes: site.KubernetesFacts{Stopped: false}})
		s.changeCluster("n") // the only snapshot in which n is alive
		require.Equal(t, want, s.SnapshotOf("m1").State.Replacement.Step, role)
	}
}

func TestReplacement_MarksVolumesAsLostOnlyIfNodeLeaves(t *testing.T) {
	for _, leaves := range []bool{false, true} {
		s := newLANSite(t)
		s.Put(roles.KeyReplacement,
			roles.Replacement{Old: s.ID("m2"), Step: roles.StepRemove, Started: true, RemoveNode: leaves})
		s.changeCluster("m1")
		require.Equal(t, []string{"m2"}, s.cluster.deletedNodes)
		require.Equal(t, leaves, len(s.cluster.lostVolumes) > 0)
	}
}

func TestReplacement_DeletesARevokedNodeWhoseNameIsClaimed(t *testing.T) {
	s := newLANSite(t)
	s.Put(roles.RevokedKey(s.ID("stolen")), roles.Revoked{Hostname: "kiosk"})
	claim := func(node string) string {
		id := s.ID(node)
		s.Put(roles.MemberKey(id), roles.Member{ID: id, Hostname: "kiosk"})
		s.Publish(node, site.Facts{Kubernetes: site.KubernetesFacts{NodeReady: true}})
		for _, d := range planner.Next(s.SnapshotOf("m1").Input(time.Now())).Decisions {
			if assigned, ok := d.(roles.AssignName); ok {
				s.Put(roles.NameKey(assigned.ID), roles.Name{Name: assigned.Name})
			}
		}
		return s.SnapshotOf("m1").State.Names[id]
	}

	early := claim("accomplice")
	s.changeCluster("m1")
	require.Equal(t, []string{"kiosk"}, s.cluster.deletedNodes)
	require.Equal(t, []string{"kiosk"}, s.cluster.lostVolumes)
	require.Regexp(t, "^kiosk-", early)
	require.Equal(t, "kiosk", claim("spare"), "the name is free once the Node is deleted")
}

// A site without Kubernetes reserves no names, and may enable Kubernetes later.
func TestReplacement_KeepsTheNodeOfAMemberThatHoldsARevokedName(t *testing.T) {
	s := newLANSite(t)
	s.Put(roles.RevokedKey(s.ID("stolen")), roles.Revoked{Hostname: "kiosk"})
	s.Join("kiosk", roles.Worker)
	s.changeCluster("m1")
	require.Empty(t, s.cluster.deletedNodes)
	require.False(t, site.RevokedNodes(s.View())[0].InCluster())
}

func TestDesiredVoters_AddsSecondMasterOnlyWithTiebreaker(t *testing.T) {
	s := newLANSite(t)
	pair, both := [2]roles.NodeID{s.ID("m1"), s.ID("m2")}, []roles.NodeID{s.ID("m1"), s.ID("m2")}
	for name, c := range map[string]struct {
		tiebreaker roles.Tiebreaker
		want       []roles.NodeID
	}{
		"none":              {roles.Tiebreaker{N: 1}, both[:1]},
		"not in etcd yet":   {roles.Tiebreaker{N: 2, Masters: pair, Witness: "w"}, both[:1]},
		"of a former pair":  {roles.Tiebreaker{N: 2, Masters: [2]roles.NodeID{pair[0], s.ID("old")}, Witness: "w", Joined: true}, both[:1]},
		"of the two, ready": {roles.Tiebreaker{N: 2, Masters: pair, Witness: "w", Joined: true}, both},
	} {
		s.Put(roles.KeyTiebreaker, c.tiebreaker)
		voters, waiting := desiredVoters(s.SnapshotOf("m1"))
		require.ElementsMatch(t, c.want, voters, name)
		require.Equal(t, len(c.want) == 1, waiting.Has(condition.VoterAwaitsTiebreaker), name)
	}
}

func TestDesiredTiebreaker_LeavesLedgerLast(t *testing.T) {
	s := newLANSite(t)
	desired := func(etcdMember string, vipVoter roles.NodeID) int {
		s.Put(roles.KeyTiebreaker, roles.Tiebreaker{N: 2, Witness: "w", EtcdMember: etcdMember, Retiring: true})
		s.Put(roles.KeyVIP, roles.VIP{Voters: []roles.NodeID{vipVoter}})
		return desiredTiebreaker(s.SnapshotOf("m1"))
	}
	require.Equal(t, 2, desired("f", s.ID("m1")))
	require.Equal(t, 2, desired("", roles.WitnessVoter(2)))
	require.Zero(t, desired("", s.ID("m1")))
}

func TestReplacement_ClearsNewMasterForEtcdOnlyWithTiebreaker(t *testing.T) {
	s := newLANSite(t)
	s.withEtcd()
	pair := [2]roles.NodeID{s.ID("m1"), s.ID("m2")}
	s.Publish("m2", site.Facts{VPN: controllertest.Underlay("192.0.2.2"), Kubernetes: site.KubernetesFacts{RoleGeneration: 1}})
	for name, c := range map[string]struct {
		tiebreaker roles.Tiebreaker
		mustWait   bool
	}{
		"none":              {roles.Tiebreaker{N: 1}, true},
		"a learner in etcd": {roles.Tiebreaker{N: 2, Masters: pair, Witness: "w", EtcdMember: "f"}, true},
		"of a former pair":  {roles.Tiebreaker{N: 2, Masters: [2]roles.NodeID{pair[0], s.ID("old")}, Witness: "w", Joined: true}, true},
		"of the two, ready": {roles.Tiebreaker{N: 2, Masters: pair, Witness: "w", Joined: true}, false},
	} {
		s.Put(roles.RoleKey(pair[1]), roles.RoleRecord{Role: roles.MasterHA, RoleGeneration: 1})
		s.Put(roles.KeyTiebreaker, c.tiebreaker)
		s.changeCluster("m1")
		require.Equal(t, c.mustWait, s.SnapshotOf("m1").State.RoleGenerations[pair[1]].IsPending(), name)
	}
}

// The witness would take the third voter's acknowledgements as proof that the removed master is in sync.
func TestReplacement_KeepsPairWhileDemotedThirdMasterVotes(t *testing.T) {
	s := newLANSite(t)
	pair, third := [2]roles.NodeID{s.ID("m1"), s.ID("m2")}, s.Join("m3", roles.Worker)
	s.Put(roles.KeyTiebreaker, roles.Tiebreaker{N: 1, Masters: pair, Witness: "w", Joined: true})
	s.withEtcd()
	for _, votes := range []bool{true, false} {
		in := s.SnapshotOf("m1").Input(time.Now())
		health := in.Health[third]
		health.Voter = votes
		in.Health[third] = health
		require.Equal(t, votes, planner.RequestBlockers(in, pair[1], roles.RequestRemove).Has(condition.TiebreakerRetiring))
	}
}
