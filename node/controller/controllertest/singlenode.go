package controllertest

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// SingleNodeSite is a site of one master with an in-memory ledger.
type SingleNodeSite struct {
	Self     roles.NodeID
	Identity *identity.Identity
	Ledger   *sitetest.Ledger
	Watch    *site.Watcher

	t         *testing.T
	factCache *site.FactCache
}

// NewSingleNodeSite returns a site whose master is healthy.
func NewSingleNodeSite(t *testing.T) *SingleNodeSite {
	own, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:box"})
	require.NoError(t, err)
	store, err := facts.Open(t.TempDir(), own)
	require.NoError(t, err)
	log, self := slog.New(slog.DiscardHandler), own.ID()
	policy, err := roles.DefaultPolicy().MarshalJSON()
	require.NoError(t, err)
	b := &SingleNodeSite{
		t: t, Identity: own, Self: site.NodeID(self), factCache: site.NewFactCache(self, store, log),
		Ledger: sitetest.NewLedger(self, decisions.NewView(4,
			sitetest.Record(t, roles.KeyGenesis, 1, founding.Genesis{
				Version: founding.GenesisVersion, Site: "5a17e", Founders: []string{self.String()},
				Masters: []string{self.String()}, Policy: policy, Range: "10.1.0.0/16", Proposer: self.String(),
			}),
			sitetest.Record(t, roles.MemberKey(site.NodeID(self)), 2,
				roles.MemberRecord{Member: roles.Member{ID: site.NodeID(self), Hostname: "box"}}),
			sitetest.Record(t, roles.RoleKey(site.NodeID(self)), 3, roles.RoleRecord{Role: roles.Master}),
			sitetest.Record(t, roles.KeyEpoch, 4, roles.Epoch{N: 1, Init: site.NodeID(self)}),
		)),
	}
	b.Watch = site.NewWatcher(self, b.Ledger, b.factCache, nil, true)
	b.Publish(func(*site.Facts) {})
	return b
}

// Publish publishes the facts of a healthy master, as modified by change.
func (b *SingleNodeSite) Publish(change func(*site.Facts)) {
	b.t.Helper()
	f := site.Facts{Hostname: "box", Ready: true}
	f.Kubernetes.Serving, f.Kubernetes.NodeReady = true, true
	change(&f)
	require.NoError(b.t, b.factCache.Publish(f))
}

// Snapshot returns the master's current snapshot.
func (b *SingleNodeSite) Snapshot() *site.Snapshot {
	b.t.Helper()
	s, err := b.Watch.Snapshot()
	require.NoError(b.t, err)
	return s
}
