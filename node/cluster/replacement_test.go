package cluster

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/k3s/admin"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// lanSite is a formed site with Kubernetes off the mesh, whose masters are m1 and m2. Nodes are addressed by name.
type lanSite struct {
	*sitetest.Ledger
	t       *testing.T
	nodes   map[string]*identity.Identity
	stores  map[string]*facts.Store
	cluster *fakeEtcdCluster
}

func newLANSite(t *testing.T) *lanSite {
	s := &lanSite{
		t: t, nodes: map[string]*identity.Identity{}, stores: map[string]*facts.Store{}, cluster: &fakeEtcdCluster{},
	}
	policy := roles.DefaultPolicy()
	policy.HA, policy.AdditionalMasters = true, 1
	text, err := json.Marshal(policy)
	require.NoError(t, err)
	masters := []string{string(s.id("m1")), string(s.id("m2"))}
	slices.Sort(masters)
	s.Ledger = sitetest.NewLedger(s.nodes["m1"].ID(), decisions.NewView(1,
		sitetest.Record(t, roles.KeyGenesis, 1, roles.Genesis{
			Version: 1, Site: "5a17e", Founders: masters, Masters: masters, Policy: text, Range: "10.1.0.0/16",
		})))
	s.put(roles.KeyEpoch, roles.Epoch{N: 1, Init: s.id("m1"), CAHash: "c0ffee", Formed: true})
	s.join("m1", roles.MasterInit)
	s.join("m2", roles.MasterHA)
	return s
}

func (s *lanSite) KeepVoters(context.Context, []peer.ID) (map[peer.ID]string, error) { return nil, nil }

// id returns a node's ID, and creates its identity on first use.
func (s *lanSite) id(name string) roles.NodeID {
	if s.nodes[name] == nil {
		id, _, err := identity.Open(s.t.TempDir(), identity.Hardware{ID: "env:" + name})
		require.NoError(s.t, err)
		s.nodes[name] = id
		s.stores[name], err = facts.Open(s.t.TempDir(), id)
		require.NoError(s.t, err)
	}
	return site.NodeID(s.nodes[name].ID())
}

func (s *lanSite) put(key string, record any) {
	_, err := s.Propose(s.t.Context(), decisions.Txn{}.Set(key, sitetest.Record(s.t, key, 0, record).Value))
	require.NoError(s.t, err)
}

func (s *lanSite) join(name string, role roles.Role) roles.NodeID {
	id := s.id(name)
	s.put(roles.MemberKey(id), roles.Member{ID: id, Hostname: name})
	s.put(roles.NameKey(id), roles.Name{Name: name})
	s.put(roles.RoleKey(id), roles.RoleRecord{Role: role})
	return id
}

// publish sets a node's facts.
func (s *lanSite) publish(name string, f site.Facts) {
	body, err := json.Marshal(f)
	require.NoError(s.t, err)
	require.NoError(s.t, s.stores[name].Publish(body))
}

// seenBy returns a node's snapshot. It has the facts of all nodes, and only the node itself is alive.
func (s *lanSite) seenBy(name string) *site.Snapshot {
	self, store := s.nodes[name].ID(), s.stores[name]
	cache := site.NewSayings(self, store, slog.New(slog.DiscardHandler))
	for other, theirs := range s.stores {
		fact, published := theirs.Get(s.nodes[other].ID())
		if !published {
			continue
		}
		if other != name {
			_, err := store.Merge(fact)
			require.NoError(s.t, err)
			continue
		}
		own, err := site.ReadFacts(fact)
		require.NoError(s.t, err)
		require.NoError(s.t, cache.Publish(own))
	}
	snapshot, err := site.NewWatch(self, s, cache, func() *membership.Membership { return nil }, false).Now()
	require.NoError(s.t, err)
	return snapshot
}

// changeCluster runs one step of the replacement controller on a node's snapshot.
func (s *lanSite) changeCluster(on string) {
	r := &Replacement{
		Ledger: s, Cluster: s.cluster, Serving: func() bool { return true },
		Now:   func() (*site.Snapshot, error) { return s.seenBy(on), nil },
		Name:  func(id roles.NodeID) string { return string(id) },
		Event: func(string, string, string) {}, Log: slog.New(slog.DiscardHandler),
	}
	_, err := r.changeCluster(s.t.Context(), s.seenBy(on))
	require.NoError(s.t, err)
}

// fakeEtcdCluster records what is removed from it.
type fakeEtcdCluster struct {
	members      []admin.EtcdMember
	deletedNodes []string
}

func (c *fakeEtcdCluster) Agrees(context.Context) error { return nil }

func (c *fakeEtcdCluster) Members(context.Context) ([]admin.EtcdMember, error) {
	return slices.Clone(c.members), nil
}

func (c *fakeEtcdCluster) Remove(_ context.Context, id uint64) error {
	c.members = slices.DeleteFunc(c.members, func(m admin.EtcdMember) bool { return m.ID == id })
	return nil
}

func (c *fakeEtcdCluster) Forget(_ context.Context, name string, _ func(context.Context) error) error {
	c.deletedNodes = append(c.deletedNodes, name)
	return nil
}

func underlay(address string) site.VPNFacts {
	return site.VPNFacts{Underlay: netip.MustParseAddr(address)}
}

// withEtcd gives the site an etcd of m1 and the given members, and has m1 report it.
func (s *lanSite) withEtcd(members ...admin.EtcdMember) []admin.EtcdMember {
	all := append(members, admin.EtcdMember{ID: 1, Name: "m1-0123abcd", Host: "192.0.2.1", Reachable: true})
	s.cluster.members = slices.Clone(all)
	s.publish("m1", site.Facts{VPN: underlay("192.0.2.1"), Kubernetes: site.KubernetesFacts{Etcd: etcdFacts(all)}})
	return all
}

func TestReplacement_WorkerFactsSelectNoEtcdMember(t *testing.T) {
	for name, victim := range map[string]admin.EtcdMember{
		"third member":     {ID: 2, Name: "witness", Host: "127.0.0.1", Third: true},
		"joining master":   {ID: 2, Host: "192.0.2.2", Learner: true},
		"unassigned name":  {ID: 2, Name: "localhost-0123abcd", Host: "192.0.2.2"},
		"another's member": {ID: 2, Name: "m2-0123abcd", Host: "192.0.2.2"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newLANSite(t)
			members := s.withEtcd(victim)
			worker := s.join("w", roles.Worker)
			s.publish("w", site.Facts{VPN: underlay(victim.Host), Kubernetes: site.KubernetesFacts{Stopped: true}})
			s.put(roles.RequestKey(worker), roles.RequestRecord{Do: roles.RequestLeave})

			for _, d := range planner.Next(s.seenBy("m1").Input(time.Now())).Decisions {
				if open, ok := d.(roles.OpenReplacement); ok {
					s.put(roles.KeyReplacement, open.Replacement)
				}
			}
			for range 3 { // begin, name a member that was found late, remove it
				s.changeCluster("m1")
			}
			require.Equal(t, members, s.cluster.members)
			require.Equal(t, roles.StepRemoved, s.seenBy("m1").State.Replacement.Step)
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
			s.put(roles.RoleKey(s.id("m2")), roles.RoleRecord{Role: c.role, Tenure: 1})
			s.publish("m2", site.Facts{VPN: underlay(c.member.Host), Kubernetes: site.KubernetesFacts{Tenure: 1}})
			s.changeCluster("m1")
			require.Equal(t, []string{"m2"}, s.cluster.deletedNodes)
			require.Equal(t, c.removed, len(s.cluster.members) == 1)
		})
	}
}

// A removal that has begun cannot be cancelled, so it would block every replacement of a master.
func TestReplacement_WorkerCannotStallARemovalThatHasBegun(t *testing.T) {
	for role, want := range map[roles.Role]roles.Step{
		roles.Worker: roles.StepRemoved, roles.MasterHA: roles.StepRemove,
	} {
		s := newLANSite(t)
		s.put(roles.KeyReplacement, roles.Replacement{Old: s.join("n", role), Step: roles.StepRemove, Begun: true})
		s.publish("n", site.Facts{Kubernetes: site.KubernetesFacts{Stopped: false}})
		s.changeCluster("n") // the only snapshot in which n is alive
		require.Equal(t, want, s.seenBy("m1").State.Replacement.Step, role)
	}
}

func TestReplacement_DeletesARevokedNodeWhoseNameIsClaimed(t *testing.T) {
	s := newLANSite(t)
	s.put(roles.RevokedKey(s.id("stolen")), roles.Revoked{Hostname: "kiosk"})
	claim := func(node string) string {
		id := s.id(node)
		s.put(roles.MemberKey(id), roles.Member{ID: id, Hostname: "kiosk"})
		s.publish(node, site.Facts{Kubernetes: site.KubernetesFacts{NodeReady: true}})
		for _, d := range planner.Next(s.seenBy("m1").Input(time.Now())).Decisions {
			if assigned, ok := d.(roles.AssignName); ok {
				s.put(roles.NameKey(assigned.ID), roles.Name{Name: assigned.Name})
			}
		}
		return s.seenBy("m1").State.Names[id]
	}

	early := claim("accomplice")
	s.changeCluster("m1")
	require.Equal(t, []string{"kiosk"}, s.cluster.deletedNodes)
	require.Regexp(t, "^kiosk-", early)
	require.Equal(t, "kiosk", claim("spare"), "the name is free once the Node is deleted")
}

// A site without Kubernetes reserves no names, and may enable Kubernetes later.
func TestReplacement_KeepsTheNodeOfAMemberThatHoldsARevokedName(t *testing.T) {
	s := newLANSite(t)
	s.put(roles.RevokedKey(s.id("stolen")), roles.Revoked{Hostname: "kiosk"})
	s.join("kiosk", roles.Worker)
	s.changeCluster("m1")
	require.Empty(t, s.cluster.deletedNodes)
	require.False(t, site.Outcasts(s.View())[0].InCluster())
}
