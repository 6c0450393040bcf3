package site

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakeLedger is a ledger whose state the test sets directly.
type fakeLedger struct {
	view   decisions.View
	voters []peer.ID
	leader bool
}

func (d *fakeLedger) View() decisions.View { return d.view }
func (d *fakeLedger) Voters() []peer.ID    { return d.voters }
func (d *fakeLedger) IsCoordinator() bool  { return d.leader }

// testNode is a node that publishes facts.
type testNode struct {
	id    *identity.Identity
	facts *facts.Store
}

func newTestNode(t testing.TB, name string) testNode {
	t.Helper()
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:" + name})
	require.NoError(t, err)
	store, err := facts.Open(t.TempDir(), id)
	require.NoError(t, err)
	return testNode{id, store}
}

// signFacts publishes f and returns the signed record.
func (a testNode) signFacts(t testing.TB, f Facts) facts.Fact {
	t.Helper()
	body, err := json.Marshal(f)
	require.NoError(t, err)
	require.NoError(t, a.facts.Publish(body))
	fact, ok := a.facts.Get(a.id.ID())
	require.True(t, ok)
	return fact
}

func TestWatcher_BuildsOneSnapshotPerChange(t *testing.T) {
	self, other := newTestNode(t, "a"), newTestNode(t, "b")
	site := &fakeLedger{view: siteOf(t, 1, self.id.ID(), other.id.ID())}
	cache := NewFactCache(self.id.ID(), self.facts, slog.New(slog.DiscardHandler))
	w := NewWatcher(self.id.ID(), site, cache, nil, true)
	now := func() *Snapshot {
		t.Helper()
		s, err := w.Snapshot()
		require.NoError(t, err)
		return s
	}
	first := now()
	require.Same(t, first, now())
	require.Equal(t, []peer.ID{other.id.ID()}, first.Others)
	_, found := first.Facts(NodeID(other.id.ID()))
	require.False(t, found)

	_, err := self.facts.Merge(other.signFacts(t, Facts{Hostname: "b"}))
	require.NoError(t, err)
	second := now()
	decoded, found := second.Facts(NodeID(other.id.ID()))
	require.True(t, found)
	require.Equal(t, "b", decoded.Hostname)
	_, found = first.Facts(NodeID(other.id.ID()))
	require.False(t, found, "what was handed out stays as it was")

	require.NoError(t, cache.Publish(Facts{Hostname: "a"}))
	tiebreaker := now()
	decoded, _ = tiebreaker.Facts(NodeID(self.id.ID()))
	require.Equal(t, "a", decoded.Hostname)

	require.Zero(t, tiebreaker.LeaderSince)
	site.leader = true
	require.NotZero(t, now().LeaderSince)

	site.view = siteOf(t, 2, self.id.ID())
	require.Empty(t, now().Others)
}

func TestSnapshot_HealthDurationsAdvanceWithTime(t *testing.T) {
	self, other := newTestNode(t, "a"), newTestNode(t, "b")
	view := siteOf(t, 1, self.id.ID(), other.id.ID())
	synctest.Test(t, func(t *testing.T) {
		w := NewWatcher(self.id.ID(), &fakeLedger{view: view},
			NewFactCache(self.id.ID(), self.facts, slog.New(slog.DiscardHandler)), nil, true)
		s, err := w.Snapshot()
		require.NoError(t, err)
		time.Sleep(time.Hour)
		health := s.Health(time.Now())
		require.Equal(t, time.Hour, health[NodeID(other.id.ID())].DeadFor)
		require.Equal(t, time.Hour, health[NodeID(self.id.ID())].AliveFor)
	})
}

// The planner replaces a master that is not shut down and has been unreachable for long enough.
func TestSnapshot_ShutdownDoesNotCountAsUnreachableAfterPowerOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		self, other := newTestNode(t, "a"), newTestNode(t, "b")
		w := NewWatcher(self.id.ID(), &fakeLedger{view: siteOf(t, 1, self.id.ID(), other.id.ID())},
			NewFactCache(self.id.ID(), self.facts, slog.New(slog.DiscardHandler)), nil, true)
		deadForAfter := func(f Facts, wait time.Duration) time.Duration {
			_, err := self.facts.Merge(other.signFacts(t, f))
			require.NoError(t, err)
			s, err := w.Snapshot()
			require.NoError(t, err)
			time.Sleep(wait)
			return s.Health(time.Now())[NodeID(other.id.ID())].DeadFor
		}
		require.Equal(t, time.Hour, deadForAfter(Facts{ShutDown: true}, time.Hour))
		require.Equal(t, time.Minute, deadForAfter(Facts{}, time.Minute), "its facts have arrived before gossip sees it")
		require.Equal(t, 2*time.Minute, deadForAfter(Facts{Hostname: "b"}, time.Minute), "other facts do not restart the time")
	})
}

func TestSnapshot_NodeThatStaysOffAfterSiteShutdownHasFailed(t *testing.T) {
	for want, f := range map[condition.Code]Facts{
		condition.NodeShutDown:    {ShutDown: true},
		condition.NodeUnreachable: {ShutDown: true, SiteShutDown: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			self, other := newTestNode(t, "a"), newTestNode(t, "b")
			_, err := self.facts.Merge(other.signFacts(t, f))
			require.NoError(t, err)
			time.Sleep(24 * time.Hour) // the site is off
			s, err := NewWatcher(self.id.ID(), &fakeLedger{view: siteOf(t, 1, self.id.ID(), other.id.ID())},
				NewFactCache(self.id.ID(), self.facts, slog.New(slog.DiscardHandler)), nil, true).Snapshot()
			require.NoError(t, err)
			time.Sleep(time.Minute)
			id := NodeID(other.id.ID())
			h := s.Health(time.Now())[id]
			require.Equal(t, want, h.Absence(id).Code)
			require.Equal(t, time.Minute, h.DeadFor)
		})
	}
}

// siteOf returns a Kubernetes site whose first member is the master and whose others are workers.
func siteOf(t testing.TB, index uint64, members ...peer.ID) decisions.View {
	policy, err := json.Marshal(roles.DefaultPolicy())
	require.NoError(t, err)
	genesis := map[string]any{
		"version": 1, "site": "5a17e",
		"founders": []string{members[0].String()}, "masters": []string{members[0].String()},
		"policy": json.RawMessage(policy), "range": "10.0.0.0/8", "proposer": members[0].String(),
	}
	all := []roles.Entry{sitetest.Record(t, roles.KeyGenesis, index, genesis)}
	address := netip.MustParseAddr("10.0.0.1")
	for i, member := range members {
		id := NodeID(member)
		role := roles.Worker
		if i == 0 {
			role = roles.Master
		}
		all = append(all,
			sitetest.Record(t, roles.MemberKey(id), index, roles.Member{ID: id, Hostname: fmt.Sprintf("n%d", i)}),
			sitetest.Record(t, roles.RoleKey(id), index, roles.RoleRecord{Role: role}),
			sitetest.Record(t, roles.NameKey(id), index, roles.Name{Name: fmt.Sprintf("n%d", i)}),
			sitetest.Record(t, roles.AddressKey(id), index, roles.Address{Addr: address}),
		)
		address = address.Next()
	}
	return decisions.NewView(index, all...)
}

// BenchmarkSnapshot measures the cost of one member's facts changing, before any controller runs: building the snapshot and
// the members' health.
func BenchmarkSnapshot(b *testing.B) {
	for _, members := range []int{10, 250, 1000} {
		b.Run(fmt.Sprint(members), func(b *testing.B) {
			self := newTestNode(b, "self")
			ids, authors := []peer.ID{self.id.ID()}, []testNode{}
			for i := range members - 1 {
				a := newTestNode(b, fmt.Sprint(i))
				ids, authors = append(ids, a.id.ID()), append(authors, a)
				_, err := self.facts.Merge(a.signFacts(b, Facts{
					Hostname: fmt.Sprintf("n%d", i+1), LANs: []netip.Prefix{netip.MustParsePrefix("192.168.1.0/24")},
				}))
				require.NoError(b, err)
			}
			w := NewWatcher(self.id.ID(), &fakeLedger{view: siteOf(b, 1, ids...), leader: true},
				NewFactCache(self.id.ID(), self.facts, slog.New(slog.DiscardHandler)), nil, true)
			_, err := w.Snapshot()
			require.NoError(b, err)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				b.StopTimer()
				_, err := self.facts.Merge(authors[0].signFacts(b, Facts{Hostname: "n1", Condition: condition.DiskFull.New("error", i)}))
				require.NoError(b, err)
				b.StartTimer()
				s, err := w.Snapshot()
				require.NoError(b, err)
				require.Len(b, s.Health(time.Now()), members)
			}
		})
	}
}

func TestWatcher_CountsAbsenceOfNewMemberFromItsEnrolment(t *testing.T) {
	self, other := newTestNode(t, "a"), newTestNode(t, "b")
	site := &fakeLedger{view: siteOf(t, 1, self.id.ID())}
	w := NewWatcher(self.id.ID(), site, NewFactCache(self.id.ID(), self.facts, slog.New(slog.DiscardHandler)), nil, true)
	w.startedAt = w.startedAt.Add(-time.Hour)
	_, err := w.Snapshot()
	require.NoError(t, err)
	site.view = siteOf(t, 2, self.id.ID(), other.id.ID())
	s, err := w.Snapshot()
	require.NoError(t, err)
	require.Contains(t, s.Health(time.Now()), NodeID(other.id.ID()))
	require.Less(t, s.Health(time.Now())[NodeID(other.id.ID())].DeadFor, time.Hour)
}

func TestSnapshot_DueForCountsOnlyWhileSiteIsMasterShort(t *testing.T) {
	var last *Snapshot
	start := time.Now()
	dueFor := func(hour int, wantedMasters int, due roles.NodeID) time.Duration {
		s, now := siteOfMasters(1, 1, nil), start.Add(time.Duration(hour)*time.Hour)
		s.State.Policy.AdditionalMasters, s.State.Reassignments.Due = wantedMasters-1, roles.Promotion(due)
		s.trackDue(last, now)
		last = s
		return s.InputSince(start, now).DueFor
	}
	dueFor(0, 3, "v")
	require.Zero(t, dueFor(1, 2, "v"), "the site has just become a master short")
	require.Equal(t, time.Hour, dueFor(2, 2, "v"))
	require.Zero(t, dueFor(3, 2, "w"))
}

func TestSnapshot_NewMasterIsLateUnlessItCanCatchUp(t *testing.T) {
	const image = "sha256:new"
	for name, c := range map[string]struct {
		but    func(*rollout.State, *RolloutFacts)
		isLate bool
	}{
		"it fetches the image": {func(*rollout.State, *RolloutFacts) {}, false},
		"it is on hold":        {func(s *rollout.State, _ *RolloutFacts) { *s = rollout.Apply(*s, rollout.Hold{ID: "c"}) }, true},
		"it has rolled back":   {func(_ *rollout.State, f *RolloutFacts) { f.Rejected = image }, true},
		"its download fails":   {func(_ *rollout.State, f *RolloutFacts) { f.Problem.Code = condition.RegistryUnreachable }, true},
		"the image is in quarantine": {func(s *rollout.State, _ *RolloutFacts) {
			s.Quarantine = []rollout.QuarantineEntry{{Digest: image}}
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			s, now := siteOfMasters(3, 3, nil), time.Now()
			for _, n := range s.nodes.byID {
				n.facts.Image, n.facts.Rollout.K3s.Minor = image, 37
			}
			n := s.nodes.byID["c"]
			n.health = roles.Health{Alive: true, Installing: true, HasOlderK3s: true}
			n.facts = Facts{Image: "sha256:old"}
			n.facts.Rollout.K3s.Minor = 36
			c.but(&s.RolloutState, &n.facts.Rollout)
			s.trackReadiness("c", &nodeState{}, now)
			require.Equal(t, c.isLate, s.Health(now.Add(time.Hour))["c"].UnreadyFor > 0)
		})
	}
}
