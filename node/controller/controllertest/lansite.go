package controllertest

import (
	"encoding/json"
	"log/slog"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// LANSite is a formed site with Kubernetes off the mesh, whose masters are m1 and m2. Nodes are addressed by name.
type LANSite struct {
	*sitetest.Ledger
	t      *testing.T
	nodes  map[string]*identity.Identity
	stores map[string]*facts.Store
}

// NewLANSite returns the site before any node has published facts.
func NewLANSite(t *testing.T) *LANSite {
	s := &LANSite{
		t: t, nodes: map[string]*identity.Identity{}, stores: map[string]*facts.Store{},
	}
	policy := roles.DefaultPolicy()
	policy.HA, policy.AdditionalMasters, policy.Witness = true, 1, "witness1-x@192.0.2.9:4849"
	text, err := json.Marshal(policy)
	require.NoError(t, err)
	masters := []string{string(s.ID("m1")), string(s.ID("m2"))}
	slices.Sort(masters)
	s.Ledger = sitetest.NewLedger(s.nodes["m1"].ID(), decisions.NewView(1,
		sitetest.Record(t, roles.KeyGenesis, 1, roles.Genesis{
			Version: 1, Site: "5a17e", Founders: masters, Masters: masters, Policy: text, Range: "10.1.0.0/16",
		})))
	s.Put(roles.KeyEpoch, roles.Epoch{N: 1, Init: s.ID("m1"), CAHash: "c0ffee", Formed: true})
	s.Join("m1", roles.MasterInit)
	s.Join("m2", roles.MasterHA)
	return s
}

// ID returns a node's ID, and creates its identity on first use.
func (s *LANSite) ID(name string) roles.NodeID {
	if s.nodes[name] == nil {
		id, _, err := identity.Open(s.t.TempDir(), identity.Hardware{ID: "env:" + name})
		require.NoError(s.t, err)
		s.nodes[name] = id
		s.stores[name], err = facts.Open(s.t.TempDir(), id)
		require.NoError(s.t, err)
	}
	return site.NodeID(s.nodes[name].ID())
}

// Identity returns a node's identity.
func (s *LANSite) Identity(name string) *identity.Identity {
	s.ID(name)
	return s.nodes[name]
}

// Put writes a record to the ledger.
func (s *LANSite) Put(key string, record any) {
	_, err := s.Propose(s.t.Context(), decisions.Txn{}.Set(key, sitetest.Record(s.t, key, 0, record).Value))
	require.NoError(s.t, err)
}

// Join enrols a node with the given role.
func (s *LANSite) Join(name string, role roles.Role) roles.NodeID {
	id := s.ID(name)
	s.Put(roles.MemberKey(id), roles.Member{ID: id, Hostname: name})
	s.Put(roles.NameKey(id), roles.Name{Name: name})
	s.Put(roles.RoleKey(id), roles.RoleRecord{Role: role})
	return id
}

// Publish sets a node's facts.
func (s *LANSite) Publish(name string, f site.Facts) {
	body, err := json.Marshal(f)
	require.NoError(s.t, err)
	require.NoError(s.t, s.stores[name].Publish(body))
}

// SnapshotOf returns a node's snapshot. It has the facts of all nodes, and only the node itself is alive.
func (s *LANSite) SnapshotOf(name string) *site.Snapshot {
	self, store := s.nodes[name].ID(), s.stores[name]
	cache := site.NewFactCache(self, store, slog.New(slog.DiscardHandler))
	for other, otherStore := range s.stores {
		fact, published := otherStore.Get(s.nodes[other].ID())
		if !published {
			continue
		}
		if other != name {
			_, err := store.Merge(fact)
			require.NoError(s.t, err)
			continue
		}
		own, err := site.DecodeFacts(fact)
		require.NoError(s.t, err)
		require.NoError(s.t, cache.Publish(own))
	}
	snapshot, err := site.NewWatcher(self, s, cache, nil, false).Snapshot()
	require.NoError(s.t, err)
	return snapshot
}

// Underlay returns the VPN facts of a node that has the given LAN address.
func Underlay(address string) site.VPNFacts {
	return site.VPNFacts{Underlay: netip.MustParseAddr(address)}
}
