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
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// ballots is a witness that two masters reach or not.
type ballots struct {
	keeper *witness.Keeper
	away   atomic.Bool
	far    atomic.Bool // questions and answers take a while, and some are lost
	asked  atomic.Int64
}

func newBallots(t testing.TB) *ballots {
	t.Helper()
	k, err := witness.OpenKeeper(t.TempDir(), time.Now)
	require.NoError(t, err)
	return &ballots{keeper: k}
}

// ballot returns how to ask a ballot, which is opened.
func (b *ballots) ballot(t testing.TB, number int) func(context.Context, witness.Question) (witness.Answer, error) {
	t.Helper()
	name := fmt.Sprint("ballot", number)
	require.NoError(t, b.keeper.Open(name))
	return func(ctx context.Context, q witness.Question) (witness.Answer, error) {
		if err := b.travel(ctx); err != nil {
			return witness.Answer{}, err
		}
		b.asked.Add(1)
		answer, err := b.keeper.Answer(name, q)
		return answer, errors.Join(err, b.travel(ctx))
	}
}

// travel is the way of a question or an answer.
func (b *ballots) travel(ctx context.Context) error {
	if b.far.Load() {
		if process.Sleep(ctx, rand.N(300*time.Millisecond)) != nil {
			return ctx.Err()
		}
		if rand.IntN(20) == 0 {
			<-ctx.Done()
			return ctx.Err()
		}
	}
	if b.away.Load() {
		return errors.New("the witness is away")
	}
	return nil
}

// pairOfMasters is a site of two masters with a third vote.
type pairOfMasters struct {
	*testSite
	*ballots
	number int
	ask    func(context.Context, witness.Question) (witness.Answer, error)
}

// newPair has the first two of some machines become masters, after one was it alone.
func newPair(t testing.TB, machines int) *pairOfMasters {
	t.Helper()
	p := &pairOfMasters{testSite: newSite(t, machines, 1), ballots: newBallots(t), number: 1}
	p.timing = SiteTiming()
	p.ask = p.ballot(t, p.number)
	p.found()
	for _, n := range p.nodes {
		n.SetThird(p.number, p.ask)
	}
	p.make(2, thirdServer(p.number))
	return p
}

// make has the first machines be the masters, and waits until they vote, and that third with them; "" for none.
func (p *pairOfMasters) make(masters int, third string) {
	p.t.Helper()
	roleOf := map[*testNode]roles.Role{}
	for i, n := range p.nodes {
		roleOf[n] = roles.Worker
		if i < masters {
			roleOf[n] = roles.MasterHA
		}
	}
	p.setMasters(roleOf)
	p.settled(p.coordinator().Index())
	for _, n := range p.nodes[:masters] {
		require.NoError(p.t, n.Vote(true))
	}
	p.keepThird(masters, third)
	for _, n := range p.nodes[masters:] {
		eventually(p.t, "the others let it go", func() bool { return !n.VoteCounts() })
		require.NoError(p.t, n.Vote(false))
	}
}

// together waits until either master may be lost.
func (p *pairOfMasters) together() {
	p.t.Helper()
	for begun := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		a, err := p.keeper.Answer(fmt.Sprint("ballot", p.number), witness.Question{Ask: witness.PreVote}) // changes nothing
		if err == nil && a.Term > 0 && a.Alone == 0 && len(p.coordinator().voting().Servers()) == 3 {
			return
		}
		require.Less(p.t, time.Since(begun), 5*time.Minute, "the masters do not join again")
	}
}

func thirdServer(number int) string { return fmt.Sprint("third/", number) }

// keepThird does what the coordinator's agent does until so many masters vote, and that third; "" for none.
func (p *pairOfMasters) keepThird(masters int, third string) {
	p.t.Helper()
	eventually(p.t, fmt.Sprintf("%d masters and the third %q vote", masters, third), func() bool {
		c := p.coordinator()
		waiting, err := c.KeepVoters(testContext(p.t), Masters(c.View()))
		v := c.voting()
		if err != nil || v == nil || len(waiting) > 0 {
			return false
		}
		voting := 0
		for _, s := range v.Servers() {
			switch _, peer := voter.PeerOf(s.ID); {
			case s.Suffrage != raft.Voter, !peer && string(s.ID) != third:
				return false
			default:
				voting++
			}
		}
		return voting == masters+min(1, len(third))
	})
}

func TestASiteGrowsFromOneMasterToThreeAndBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t, 3)
		for i, masters := range []int{2, 3, 2, 1, 2} {
			third := ""
			if masters == 2 {
				third = thirdServer(p.number)
			}
			p.make(masters, third)
			index, err := p.coordinator().Propose(testContext(t), dns(fmt.Sprint("a", i), "10.0.0.1", 0))
			require.NoError(t, err)
			p.settled(index)
		}
	})
}

func TestACoordinatorHandsOverToAMasterAndNotToTheThird(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t, 2)
		for range 4 {
			old := p.coordinator()
			require.NoError(t, old.TransferLeadership(testContext(t), ""))
			eventually(t, "the other one decides", func() bool { return !old.Leads() && p.coordinator() != old })
		}
	})
}

func TestAnIdleCoordinatorStaysWhenTheOtherMasterIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t, 2)
		c := p.coordinator()
		p.together()
		time.Sleep(time.Minute)
		for _, n := range p.nodes {
			if n != c {
				n.stop()
			}
		}
		for lost := time.Now(); time.Since(lost) < time.Minute; time.Sleep(10 * time.Millisecond) {
			require.True(t, c.IsCoordinator(), "after %v", time.Since(lost))
		}
		require.True(t, c.Status().Alone)
	})
}

// Raft offers the third a snapshot when the log begins after what it acknowledged last.
func TestTheThirdNeedsNoSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t, 2)
		for _, n := range p.nodes {
			n.stop()
		}
		p.timing.SnapshotInterval, p.timing.SnapshotThreshold, p.timing.TrailingLogs = time.Second, 8, 4
		for _, n := range p.nodes {
			n.restart()
			n.SetThird(p.number, p.ask)
		}
		c := p.coordinator()
		p.together()
		big := make([]byte, 20<<10) // some files of the log, and more entries than Raft keeps in memory
		for range 200 {
			_, err := c.voting().Decide(big, time.Second)
			require.NoError(t, err)
			time.Sleep(100 * time.Millisecond)
		}
		for _, n := range p.nodes {
			if n != c {
				n.stop()
			}
		}
		_, err := c.Propose(testContext(t), dns("b", "10.0.0.1", 0))
		require.NoError(t, err)
		require.True(t, c.Status().Alone)
	})
}

// The third answers heartbeats on the machine that sends them.
func TestTheThirdVoteCostsAQuestionAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t, 2)
		c := p.coordinator()
		p.together()
		const idle = 30 * time.Minute
		traffic := p.net.Bytes(ProtocolRaft(c.Site()))
		asked, sent := p.asked.Load(), traffic.Load()
		time.Sleep(idle)
		require.Same(t, c, p.coordinator())
		require.LessOrEqual(t, p.asked.Load()-asked, int64(idle/time.Minute)+1)
		t.Logf("%d questions in %v; the masters send each other %d bytes a second",
			p.asked.Load()-asked, idle, (traffic.Load()-sent)/int64(idle/time.Second))
	})
}
