package coordinator

import (
	"fmt"
	"log/slog"
	"net/netip"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// BenchmarkWake measures what one changed fact costs the coordinator, the busiest node: a snapshot, and a run of every
// controller whose work grows with the site.
func BenchmarkWake(b *testing.B) {
	for _, members := range []int{10, 250, 1000} {
		b.Run(fmt.Sprint(members), func(b *testing.B) {
			all := newMembers(b, members)
			wake := newReconcileFunc(b, all)
			wake()
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				b.StopTimer()
				all[0].mergeFacts(b, all[1], site.Facts{Hostname: "n1", Condition: condition.DiskFull.New("error", i)})
				b.StartTimer()
				wake()
			}
		})
	}
}

// BenchmarkPowerOn measures the coordinator's cost when all members publish their facts, one after another.
func BenchmarkPowerOn(b *testing.B) {
	for _, members := range []int{10, 250} {
		b.Run(fmt.Sprint(members), func(b *testing.B) {
			all := newMembers(b, members)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				b.StopTimer()
				wake := newReconcileFunc(b, all)
				b.StartTimer()
				for n, other := range all[1:] {
					b.StopTimer()
					all[0].mergeFacts(b, other, site.Facts{Hostname: fmt.Sprintf("n%d", n+1), Condition: condition.DiskFull.New("error", i)})
					b.StartTimer()
					wake()
				}
			}
		})
	}
}

// newReconcileFunc returns a function that runs the controllers of the first member, the coordinator of a site of all.
func newReconcileFunc(b *testing.B, all []fakeMember) (wake func()) {
	self := all[0]
	l := sitetest.NewLedger(self.id, newSiteWith(b, all))
	watch := site.NewWatcher(self.id, l, self.factCache, nil, true)
	env := controllertest.Env(l)
	controllers := []controller.Reconciler{
		&Controller{Env: env}, &member.VoterController{Env: env, Raft: soleVoterLedger{l}},
		controller.Func(RaiseFeatureLevel, env), &LeaseScheduler{Env: env},
	}
	return func() {
		s, err := watch.Snapshot()
		require.NoError(b, err)
		for _, c := range controllers {
			_, err := c.Reconcile(b.Context(), s)
			require.NoError(b, err)
		}
	}
}

// fakeMember is a member that publishes facts.
type fakeMember struct {
	id        peer.ID
	facts     *facts.Store
	factCache *site.FactCache
}

// runningImage is the image of all machines.
var runningImage = rollout.Image{Digest: "sha256:22", Version: "v2", K3s: skew.Version{Minor: 34}}

func newMembers(b *testing.B, members int) []fakeMember {
	all := make([]fakeMember, members)
	for i := range all {
		own, _, err := identity.Open(b.TempDir(), identity.Hardware{ID: fmt.Sprintf("env:n%d", i)})
		require.NoError(b, err)
		store, err := facts.Open(b.TempDir(), own)
		require.NoError(b, err)
		all[i] = fakeMember{own.ID(), store, site.NewFactCache(own.ID(), store, slog.New(slog.DiscardHandler))}
		if i > 0 {
			all[0].mergeFacts(b, all[i], site.Facts{Hostname: fmt.Sprintf("n%d", i), LANs: controllertest.Prefixes("192.168.1.0/24")})
		}
	}
	return all
}

func (s fakeMember) mergeFacts(b *testing.B, other fakeMember, f site.Facts) {
	b.Helper()
	f.Image, f.ImageVersion, f.Rollout.K3s = runningImage.Digest, runningImage.Version, runningImage.K3s
	require.NoError(b, other.factCache.Publish(f))
	fact, ok := other.facts.Get(other.id)
	require.True(b, ok)
	_, err := s.facts.Merge(fact)
	require.NoError(b, err)
}

func newSiteWith(b *testing.B, all []fakeMember) decisions.View {
	policy := roles.DefaultPolicy()
	policy.Kubernetes = false
	text, err := policy.MarshalJSON()
	require.NoError(b, err)
	first := all[0].id.String()
	records := []roles.Entry{
		sitetest.Record(b, roles.KeyGenesis, 1, founding.Genesis{
			Version: founding.GenesisVersion, Site: "5a17e", Founders: []string{first}, Masters: []string{first},
			Policy: text, Range: "10.0.0.0/8", Proposer: first,
		}),
		sitetest.Record(b, roles.KeyCounter, 1, roles.Counter{Next: uint64(len(all) + 1)}),
		sitetest.Record(b, roles.KeyRollout, 1, rollout.State{Staged: true, Target: runningImage}),
	}
	address := netip.MustParseAddr("10.0.0.1")
	for i, s := range all {
		role, name := roles.Worker, fmt.Sprintf("n%d", i)
		if i == 0 {
			role = roles.Master
		}
		records = append(records,
			sitetest.Record(b, roles.MemberKey(site.NodeID(s.id)), 1,
				roles.MemberRecord{Member: roles.Member{ID: site.NodeID(s.id), Hostname: name}}),
			sitetest.Record(b, roles.RoleKey(site.NodeID(s.id)), 1, roles.RoleRecord{Role: role}),
			sitetest.Record(b, roles.NameKey(site.NodeID(s.id)), 1, roles.Name{Name: name}),
			sitetest.Record(b, roles.AddressKey(site.NodeID(s.id)), 1, roles.Address{Addr: address}),
		)
		address = address.Next()
	}
	return decisions.NewView(1, records...)
}

// soleVoterLedger is the ledger of the only voter.
type soleVoterLedger struct{ *sitetest.Ledger }

func (soleVoterLedger) InRaftConfig() bool  { return true }
func (soleVoterLedger) SetVoter(bool) error { return nil }
