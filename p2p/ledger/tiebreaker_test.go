package ledger

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// testWitness is a witness with a simulated network.
type testWitness struct {
	store    *witness.VoteStore
	offline  atomic.Bool
	lossy    atomic.Bool // delay requests and responses, and drop some
	requests atomic.Int64
}

func newTestWitness(t testing.TB) *testWitness {
	t.Helper()
	k, err := witness.OpenVoteStore(t.TempDir(), time.Now, repair.Journal{})
	require.NoError(t, err)
	return &testWitness{store: k}
}

func stateName(number int) string { return fmt.Sprint("state", number) }

// client creates the vote state for a tiebreaker and returns a function to query it.
func (w *testWitness) client(t testing.TB, number int, a, b *testNode) func(context.Context, witness.Request) (witness.Response, error) {
	t.Helper()
	name := stateName(number)
	require.NoError(t, w.store.Create(name, [2]string{a.id().String(), b.id().String()}))
	return func(ctx context.Context, q witness.Request) (witness.Response, error) {
		if err := w.simulateNetwork(ctx); err != nil {
			return witness.Response{}, err
		}
		w.requests.Add(1)
		resp, err := w.store.Apply(name, q)
		return resp, errors.Join(err, w.simulateNetwork(ctx))
	}
}

// simulateNetwork simulates the transit of one request or response.
func (w *testWitness) simulateNetwork(ctx context.Context) error {
	if w.lossy.Load() {
		if process.Sleep(ctx, rand.N(300*time.Millisecond)) != nil {
			return ctx.Err()
		}
		if rand.IntN(20) == 0 {
			<-ctx.Done()
			return ctx.Err()
		}
	}
	if w.offline.Load() {
		return errors.New("the witness is away")
	}
	return nil
}

// twoMasterSite is a site with two masters and a tiebreaker.
type twoMasterSite struct {
	*testSite
	*testWitness
	number int
	query  func(context.Context, witness.Request) (witness.Response, error)
	// wanted is the number of the tiebreaker that should vote, or 0.
	wanted atomic.Int64
}

// nextTiebreaker creates the next tiebreaker, for two nodes.
func (p *twoMasterSite) nextTiebreaker(a, b *testNode) {
	p.number++
	p.query = p.client(p.t, p.number, a, b)
	a.SetTiebreaker(p.number, p.query)
	b.SetTiebreaker(p.number, p.query)
}

// state returns the state of the current tiebreaker.
func (p *twoMasterSite) state() witness.VoteState {
	resp, err := p.store.Apply(stateName(p.number), witness.Request{Op: witness.OpPreVote}) // changes nothing
	require.NoError(p.t, err)
	return resp.VoteState
}

// newTwoMasterSite founds a site with one master and scales it to two.
func newTwoMasterSite(t testing.TB, machines int) *twoMasterSite {
	t.Helper()
	p := &twoMasterSite{testSite: newSite(t, machines, 1), testWitness: newTestWitness(t)}
	p.timing = DefaultTiming()
	p.found()
	p.nextTiebreaker(p.nodes[0], p.nodes[1])
	p.scaleMasters(2, p.number)
	return p
}

// scaleMasters makes the first machines the masters, and waits until they and the tiebreaker vote. tiebreaker is 0 for
// none.
func (p *twoMasterSite) scaleMasters(masters, tiebreaker int) {
	p.t.Helper()
	roleOf := map[*testNode]roles.Role{}
	for i, n := range p.nodes {
		roleOf[n] = roles.Worker
		if i < masters {
			roleOf[n] = roles.MasterHA
		}
	}
	p.setMasters(roleOf)
	p.waitForIndex(p.coordinator().Index())
	for _, n := range p.nodes[:masters] {
		require.NoError(p.t, n.SetVoter(true))
	}
	p.waitForTiebreaker(masters, tiebreaker)
	for _, n := range p.nodes[masters:] {
		eventually(p.t, "the others let it go", func() bool { return !n.InRaftConfig() })
		require.NoError(p.t, n.SetVoter(false))
	}
}

// waitForRedundancy waits until the site tolerates the loss of either master.
func (p *twoMasterSite) waitForRedundancy() {
	p.t.Helper()
	for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		state := p.state()
		isInSync := state.Votes[witness.LogLedger].Term > 0 && state.InSync == state.Masters
		if isInSync && len(p.coordinator().currentVoter().Servers()) == 3 {
			return
		}
		require.Less(p.t, time.Since(start), 5*time.Minute, "the masters did not rejoin")
	}
}

func tiebreakerID(number int) string { return fmt.Sprint("third/", number) }

// waitForTiebreaker reconciles the voters, as the coordinator's agent does, until the given number of masters and the
// tiebreaker vote. tiebreaker is 0 for none.
func (p *twoMasterSite) waitForTiebreaker(masters, tiebreaker int) {
	p.t.Helper()
	p.wanted.Store(int64(tiebreaker))
	eventually(p.t, fmt.Sprintf("%d masters and tiebreaker %d vote", masters, tiebreaker), func() bool {
		c := p.coordinator()
		waiting, err := c.ReconcileVoters(testContext(p.t), Masters(c.View()), tiebreaker)
		v := c.currentVoter()
		if err != nil || v == nil || len(waiting) > 0 {
			return false
		}
		voting := 0
		for _, s := range v.Servers() {
			switch _, peer := voter.PeerOf(s.ID); {
			case s.Suffrage != raft.Voter, !peer && string(s.ID) != tiebreakerID(tiebreaker):
				return false
			default:
				voting++
			}
		}
		return voting == masters+min(1, tiebreaker)
	})
}

func TestReconcileVoters_ScalesFromOneToThreeAndBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 3)
		for i, masters := range []int{2, 3, 2, 1, 2} {
			p.scaleMasters(masters, 0)
			if masters == 2 {
				p.nextTiebreaker(p.nodes[0], p.nodes[1])
				p.waitForTiebreaker(2, p.number)
				p.waitForRedundancy()
			}
			index, err := p.coordinator().Propose(testContext(t), dnsTxn(fmt.Sprint("a", i), "10.0.0.1", 0))
			require.NoError(t, err)
			p.waitForIndex(index)
		}
	})
}

func TestTransferLeadership_SkipsTiebreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 2)
		p.waitForRedundancy()
		for range 4 {
			old := p.coordinator()
			require.NoError(t, old.TransferLeadership(testContext(t), ""))
			eventually(t, "the other master commits", func() bool { return !old.IsLeader() && p.coordinator() != old })
		}
	})
}

func TestTwoMasters_IdleCoordinatorSurvivesPeerLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 2)
		c := p.coordinator()
		p.waitForRedundancy()
		time.Sleep(time.Minute)
		for _, n := range p.nodes {
			if n != c {
				n.stop()
			}
		}
		for lost := time.Now(); time.Since(lost) < time.Minute; time.Sleep(10 * time.Millisecond) {
			require.True(t, c.IsCoordinator(), "after %v", time.Since(lost))
		}
		require.True(t, c.Status().Solo)
	})
}

// Raft sends the tiebreaker a snapshot if the log starts after its last acknowledged entry.
func TestTiebreaker_NeedsNoSnapshotData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 2)
		for _, n := range p.nodes {
			n.stop()
		}
		p.timing.SnapshotInterval, p.timing.SnapshotThreshold, p.timing.TrailingLogs = time.Second, 8, 4
		for _, n := range p.nodes {
			n.restart()
			n.SetTiebreaker(p.number, p.query)
		}
		c := p.coordinator()
		p.waitForRedundancy()
		big := make([]byte, 20<<10) // spans several segments, and overflows Raft's log cache
		for range 200 {
			_, err := c.currentVoter().Apply(big, time.Second)
			require.NoError(t, err)
			time.Sleep(100 * time.Millisecond)
		}
		for _, n := range p.nodes {
			if n != c {
				n.stop()
			}
		}
		_, err := c.Propose(testContext(t), dnsTxn("b", "10.0.0.1", 0))
		require.NoError(t, err)
		require.True(t, c.Status().Solo)
	})
}

// The tiebreaker answers heartbeats locally, on the leader.
func TestTiebreaker_QueriesWitnessOncePerMinuteWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 2)
		c := p.coordinator()
		p.waitForRedundancy()
		const idle = 30 * time.Minute
		traffic := p.net.Bytes(ProtocolRaft(c.Site()))
		requests, sent := p.requests.Load(), traffic.Load()
		time.Sleep(idle)
		require.Same(t, c, p.coordinator())
		require.LessOrEqual(t, p.requests.Load()-requests, int64(idle/time.Minute)+1)
		t.Logf("%d witness requests in %v; the masters exchange %d bytes per second",
			p.requests.Load()-requests, idle, (traffic.Load()-sent)/int64(idle/time.Second))
	})
}

// One of two masters is cut off from the other nodes, but not from the witness, and a worker replaces it. The old state
// is never deleted, as if the witness had been unreachable at that moment.
func TestTwoMasters_ReplacedMasterNeverWrites(t *testing.T) {
	repairtest.SkipSyncs(t)
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 3)
		p.waitForRedundancy()
		a, b, c := p.nodes[0], p.nodes[1], p.nodes[2]
		if p.coordinator() != a {
			a, b = b, a
		}
		p.net.Isolate(b.id())
		time.Sleep(time.Minute)
		require.True(t, a.Status().Solo)

		p.setMasters(map[*testNode]roles.Role{b: roles.Worker})
		p.waitForTiebreaker(1, 0) // the agents keep the successor waiting until then
		p.setMasters(map[*testNode]roles.Role{c: roles.MasterHA})
		eventually(t, "the worker learns its role", func() bool { return c.Index() == a.Index() })
		require.NoError(t, c.SetVoter(true))
		p.nextTiebreaker(a, c)
		p.waitForTiebreaker(2, p.number)
		p.waitForRedundancy()
		time.Sleep(time.Minute)

		_, err := a.Propose(testContext(t), dnsTxn("kept", "10.0.0.1", 0))
		require.NoError(t, err)
		_, err = b.Propose(testContext(t), dnsTxn("forked", "10.0.0.2", 0))
		require.Error(t, err)
	})
}

// The other master has shrunk the set in etcd, so the ledger continues there too, although it was led from this side.
func TestTwoMasters_LedgerFollowsInSyncSetOfEtcd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 2)
		p.waitForRedundancy()
		outside, inSync := p.nodes[0], p.nodes[1]
		if p.coordinator() != outside {
			outside, inSync = inSync, outside
		}
		p.goSolo(inSync, witness.LogEtcd)
		p.net.Cut(outside.id(), inSync.id())
		time.Sleep(time.Minute)
		_, err := outside.Propose(testContext(t), dnsTxn("a", "10.0.0.1", 0))
		require.Error(t, err)
		_, err = inSync.Propose(testContext(t), dnsTxn("b", "10.0.0.1", 0))
		require.NoError(t, err)

		p.net.Heal()
		time.Sleep(time.Minute)
		require.False(t, inSync.Status().Solo)
		require.False(t, p.state().IsInSync(outside.id().String()), "it has only one of the two logs")
	})
}

// goSolo makes the witness record that a node has been solo in a log.
func (p *twoMasterSite) goSolo(n *testNode, log witness.Log) {
	req := witness.Request{Log: log, From: n.id().String(), Term: p.state().Votes[log].Term + 1}
	for _, req.Op = range []witness.Op{witness.OpLead, witness.OpEnterSolo} {
		req.Revision = p.state().Revision
		resp, err := p.query(p.t.Context(), req)
		require.NoError(p.t, err)
		require.True(p.t, resp.Granted)
	}
}

// The solo master's vote elects the other, which has caught up. Only the solo master's proof returns it to the set.
func TestTwoMasters_LeaderOutsideSetYieldsAndReturnsToIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 2)
		p.waitForRedundancy()
		solo := p.coordinator()
		p.offline.Store(true) // the witness does not learn of the next term
		require.NoError(t, solo.TransferLeadership(testContext(t), ""))
		eventually(t, "the other master leads", func() bool { return !solo.IsLeader() && p.coordinator() != solo })
		p.offline.Store(false)
		req := witness.Request{Op: witness.OpEnterSolo, From: solo.id().String(), Revision: p.state().Revision}
		req.Term = p.state().Votes[witness.LogLedger].Term
		resp, err := p.query(t.Context(), req) // a late request
		require.NoError(t, err)
		require.True(t, resp.Granted)

		p.waitForRedundancy()
		require.Same(t, solo, p.coordinator())
	})
}
