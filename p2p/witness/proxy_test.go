package witness

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// leader simulates a machine that leads in term 5 and writes one entry per step, along with its proxy and vote state.
type leader struct {
	*Proxy
	now       time.Time
	last      uint64
	other     bool // whether the other machine acknowledges
	caughtUp  bool // whether the other machine appears to have caught up
	state     VoteState
	reachable bool
	requests  []Op
}

const step = 100 * time.Millisecond

func newLeader() *leader {
	l := &leader{now: time.Unix(1e9, 0), last: 10, other: true, caughtUp: true, reachable: true}
	l.state = stateOf(3, Vote{Term: 5, For: masterA}, Vote{})
	l.restart()
	return l
}

func (l *leader) restart() { l.Proxy = NewProxy(LogLedger, masterA, func() bool { return l.caughtUp }) }

// poll sends the requests that are due.
func (l *leader) poll() {
	req, more := l.Next(l.now)
	for more {
		l.requests = append(l.requests, req.Op)
		if !l.reachable {
			break
		}
		var granted bool
		l.state, granted = l.state.Apply(req.Request, false)
		req, more = l.HandleResponse(l.now, req, Response{granted, l.state})
	}
}

// advance writes for d, and returns the longest period without a commit.
func (l *leader) advance(t *testing.T, d time.Duration) (stuck time.Duration) {
	t.Helper()
	still := time.Duration(0)
	for ; d > 0; d -= step {
		l.now, l.last = l.now.Add(step), l.last+1
		committed := l.committed
		if l.other {
			committed = l.last - 1
		}
		require.True(t, l.ObserveLeader(l.now, 5, committed))
		l.ObserveEntries(l.now, l.last)
		l.poll()
		if still += step; l.AckIndex() > committed {
			require.True(t, l.ObserveLeader(l.now, 5, l.AckIndex()))
			still = 0
		} else if l.other {
			still = 0
		}
		stuck = max(stuck, still)
	}
	return stuck
}

func TestWitnessProxy_SendsOneRequestPerMinuteUnderLoad(t *testing.T) {
	l := newLeader()
	require.Zero(t, l.advance(t, 5*time.Minute-step))
	require.Equal(t, []Op{OpLead, OpLead, OpLead, OpLead, OpLead}, l.requests)
}

func TestWitnessProxy_EntersAndLeavesSoloMode(t *testing.T) {
	l := newLeader()
	l.advance(t, 10*time.Second)
	l.other, l.caughtUp = false, false
	require.LessOrEqual(t, l.advance(t, 10*time.Second), SoloTimeout+3*step)
	require.True(t, l.IsSolo())

	l.requests, l.reachable = nil, false
	require.Zero(t, l.advance(t, 50*time.Second), "the witness is no longer needed")
	require.True(t, l.HasLease(l.now))
	require.Empty(t, l.requests)
	l.reachable, l.other, l.caughtUp = true, true, true
	l.advance(t, time.Second)
	require.False(t, l.IsSolo())
	require.Equal(t, pair, l.state.InSync)
}

func TestWitnessProxy_OutsideSetYieldsOnlyInLogThatIsSolo(t *testing.T) {
	for _, soloLog := range []Log{LogLedger, LogEtcd} {
		l := newLeader()
		l.state.InSync = [2]string{masterB}
		l.state.Votes[soloLog] = Vote{Term: 4, For: masterB, Solo: true}
		before := l.state
		require.Zero(t, l.advance(t, 20*time.Second), "the in-sync master acknowledges its entries")
		require.Len(t, l.requests, 10, "one refused request every two seconds")
		require.Equal(t, soloLog == LogLedger, l.ShouldYield(l.now))
		require.False(t, l.ShouldYield(l.now.Add(yieldInterval-step)))
		require.Equal(t, soloLog == LogLedger, l.ShouldYield(l.now.Add(yieldInterval)))

		l.other = false
		require.Greater(t, l.advance(t, 20*time.Second), 19*time.Second)
		require.False(t, l.HasLease(l.now))
		require.Equal(t, before, l.state)
	}
}

func TestWitnessProxy_RestartInvalidatesStaleExitSolo(t *testing.T) {
	l := newLeader()
	l.other, l.caughtUp = false, false
	l.advance(t, 10*time.Second)
	late := ledgerRequest(OpExitSolo, masterA, 5, l.state.Revision)
	l.restart()
	l.committed, l.requests = l.last, nil
	l.advance(t, step)
	require.Equal(t, []Op{OpLead, OpEnterSolo}, l.requests)
	require.Greater(t, l.AckIndex(), l.committed-1)
	_, granted := l.state.Apply(late, false)
	require.False(t, granted)
}

// Writes pause each time that a machine that is too slow rejoins.
func TestWitnessProxy_BacksOffRejoinOfSlowMachine(t *testing.T) {
	l := newLeader()
	l.other = false // appears caught up, but never acknowledges in time
	l.advance(t, 5*time.Minute)
	alone := 0
	for _, query := range l.requests {
		if query == OpEnterSolo {
			alone++
		}
	}
	require.InDelta(t, 9, alone, 2)
	require.NotContains(t, l.requests, OpExitSolo)
}

func TestWitnessProxy_CommitsWithoutWitnessWhileBothRun(t *testing.T) {
	l := newLeader()
	l.advance(t, 10*time.Second)
	l.reachable, l.requests = false, nil
	require.Zero(t, l.advance(t, 50*time.Second))
	require.Empty(t, l.requests)
	l.advance(t, 10*time.Minute)
	require.Less(t, len(l.requests), 310, "at most one request every two seconds")
	l.other = false
	l.advance(t, 10*time.Second)
	require.False(t, l.IsSolo())
	require.False(t, l.HasLease(l.now))
	l.reachable = true
	l.advance(t, 3*time.Second)
	require.True(t, l.IsSolo())
}
