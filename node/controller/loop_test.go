package controller

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
)

// fixture runs one controller in virtual time.
type fixture struct {
	changed notify.Notifier
	loop    *Loop
	group   sync.WaitGroup
	cancel  context.CancelFunc
}

func startLoop(t *testing.T, s SnapshotSource, c Controller) *fixture {
	b := &fixture{}
	b.loop = NewLoop(&b.changed, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	b.cancel = cancel
	b.loop.Start(ctx, &b.group, s, c)
	return b
}

func (b *fixture) stop() {
	b.cancel()
	b.group.Wait()
}

// machine returns a controller that needs no site.
func machine(info Info, run func(context.Context) (condition.List, error)) Controller {
	info.Scope = Machine
	return Func(info, func(ctx context.Context, _ *site.Snapshot) (condition.List, error) { return run(ctx) })
}

func TestLoop_RunsImmediatelyAndThenPeriodically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs []time.Duration
		begun := time.Now()
		b := startLoop(t, nil, machine(Info{Name: "r", Period: 10 * time.Second}, func(context.Context) (condition.List, error) {
			runs = append(runs, time.Since(begun))
			return nil, nil
		}))
		time.Sleep(25 * time.Second)
		b.stop()
		require.Equal(t, []time.Duration{0, 10 * time.Second, 20 * time.Second}, runs)
	})
}

// poller polls until it has run three times.
type poller struct {
	Controller
	runs []time.Duration
}

func (p *poller) IsPolling() bool { return len(p.runs) < 3 }

func TestLoop_RunsPollerMoreOftenOnlyWhileItPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, begun := &poller{}, time.Now()
		p.Controller = machine(Info{Name: "r", Period: time.Minute}, func(context.Context) (condition.List, error) {
			p.runs = append(p.runs, time.Since(begun))
			return nil, nil
		})
		b := startLoop(t, nil, p)
		time.Sleep(90 * time.Second)
		b.stop()
		require.Equal(t, []time.Duration{0, PollInterval, 2 * PollInterval, time.Minute}, p.runs)
	})
}

func TestLoop_RunsAfterChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int32
		b := startLoop(t, nil, machine(Info{Name: "r", Period: time.Hour}, func(context.Context) (condition.List, error) {
			runs.Add(1)
			return nil, nil
		}))
		defer b.stop()
		time.Sleep(time.Second)
		b.changed.Notify()
		synctest.Wait()
		require.EqualValues(t, 2, runs.Load())
	})
}

func TestLoop_DoesNotMissChangeDuringRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b *fixture
		ready := make(chan struct{})
		var runs atomic.Int32
		b = startLoop(t, nil, machine(Info{Name: "r", Period: time.Hour}, func(context.Context) (condition.List, error) {
			<-ready
			if runs.Add(1) == 1 {
				b.changed.Notify() // after the run has read its input, before it returns
			}
			return nil, nil
		}))
		close(ready)
		defer b.stop()
		time.Sleep(time.Second)
		require.EqualValues(t, 2, runs.Load())
	})
}

func TestLoop_DebouncesChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int32
		b := startLoop(t, nil, machine(Info{Name: "r", Period: time.Hour}, func(context.Context) (condition.List, error) {
			runs.Add(1)
			return nil, nil
		}))
		defer b.stop()
		for range 1000 {
			b.changed.Notify()
			time.Sleep(Debounce / 1000)
		}
		time.Sleep(time.Second)
		require.LessOrEqual(t, runs.Load(), int32(3))
	})
}

func TestLoop_KeepsMinIntervalWithoutMissingChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs []time.Duration
		begun := time.Now()
		b := startLoop(t, nil, machine(Info{Name: "r", Period: time.Hour, MinInterval: 2 * time.Second}, func(context.Context) (condition.List, error) {
			runs = append(runs, time.Since(begun))
			return nil, nil
		}))
		for range 10 {
			time.Sleep(300 * time.Millisecond)
			b.changed.Notify()
		}
		time.Sleep(7 * time.Second)
		b.changed.Notify()
		synctest.Wait()
		b.stop()
		require.Equal(t, []time.Duration{0, 2 * time.Second, 4 * time.Second, 10 * time.Second}, runs)
	})
}

func TestLoop_RetriesWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var runs []time.Time
		broken := true
		seen := func() []time.Time {
			mu.Lock()
			defer mu.Unlock()
			return slices.Clone(runs)
		}
		set := func(b bool) {
			mu.Lock()
			defer mu.Unlock()
			broken = b
		}
		b := startLoop(t, nil, machine(Info{Name: "r", Period: time.Hour}, func(context.Context) (condition.List, error) {
			mu.Lock()
			defer mu.Unlock()
			runs = append(runs, time.Now())
			if broken {
				return nil, errors.New("no space left on device")
			}
			return nil, nil
		}))
		time.Sleep(3 * time.Minute)
		require.Equal(t, condition.ControllerFailed.New("controller", "r", "error", "no space left on device").List(), b.loop.Conditions())
		failed := seen()
		want := minRetry
		for i := 1; i < len(failed); i++ {
			require.Equal(t, want, failed[i].Sub(failed[i-1]))
			want = min(2*want, maxRetry)
		}
		require.Greater(t, len(failed), 6)

		set(false)
		time.Sleep(maxRetry + time.Second)
		require.Empty(t, b.loop.Conditions())
		set(true)
		n := len(seen())
		b.changed.Notify()
		time.Sleep(minRetry + time.Second)
		require.Len(t, seen(), n+2, "the backoff starts again")
		b.stop()
	})
}

func TestLoop_DropsConditionsOfStoppedController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startLoop(t, nil, machine(Info{Name: "first", Period: time.Hour}, func(context.Context) (condition.List, error) {
			return condition.List{{Code: "A"}}, nil
		}))
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		b.loop.Start(ctx, &group, nil, machine(Info{Name: "second", Period: time.Hour}, func(context.Context) (condition.List, error) {
			return condition.List{{Code: "B"}}, nil
		}))
		synctest.Wait()
		require.Equal(t, condition.List{{Code: "A"}, {Code: "B"}}, b.loop.Conditions(),
			"in the order of their start")
		b.stop()
		require.Equal(t, condition.List{{Code: "B"}}, b.loop.Conditions())
		cancel()
		group.Wait()
		require.Empty(t, b.loop.Conditions())
	})
}

func TestLoop_CancellationIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startLoop(t, nil, machine(Info{Name: "r", Period: time.Hour}, func(ctx context.Context) (condition.List, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}))
		synctest.Wait()
		b.stop()
		require.Empty(t, b.loop.Conditions())
	})
}

func TestLoop_StagingWakesOnlyItsWatchers(t *testing.T) {
	for staging, want := range map[bool]int32{true: 2, false: 1} {
		synctest.Test(t, func(t *testing.T) {
			var runs atomic.Int32
			count := func(context.Context) (condition.List, error) { runs.Add(1); return nil, nil }
			b := startLoop(t, nil, machine(Info{Name: "r", Period: time.Hour, WatchesStaging: staging}, count))
			synctest.Wait()
			b.loop.Staging.Notify()
			time.Sleep(time.Minute)
			b.stop()
			require.Equal(t, want, runs.Load())
		})
	}
}

func TestLoop_LogsRepeatedErrorOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var said bytes.Buffer
		var changed notify.Notifier
		l := NewLoop(&changed, slog.New(slog.NewTextHandler(&said, nil)))
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		failing := []error{
			errors.New("one"), errors.New("one"), errors.New("two"), errors.New("two"), nil, errors.New("two"),
		}
		looks := 0
		l.Start(ctx, &group, nil, machine(Info{Name: "r", Period: time.Second}, func(context.Context) (condition.List, error) {
			err := failing[min(looks, len(failing)-1)]
			looks++
			return nil, err
		}))
		time.Sleep(time.Minute)
		cancel()
		group.Wait()
		require.Greater(t, looks, len(failing))
		require.Equal(t, 3, strings.Count(said.String(), "reconcile failed"), said.String())
	})
}

type fixedSite struct {
	snapshot site.Snapshot
	err      error
}

func (s *fixedSite) Snapshot() (*site.Snapshot, error) { return &s.snapshot, s.err }

func TestLoop_RunsControllerOnlyInScopeAndWithItsInput(t *testing.T) {
	const ran condition.Code = "Ran"
	follower, unreadable := &fixedSite{}, &fixedSite{err: errors.New("unknown field")}
	coordinator := &fixedSite{snapshot: site.Snapshot{LeaderSince: time.Unix(1, 0)}}
	for name, c := range map[string]struct {
		scope Scope
		input Input
		site  *fixedSite
		want  []condition.Code
	}{
		"member":                  {Member, CompleteSnapshot, follower, []condition.Code{ran}},
		"not the coordinator":     {Coordinator, CompleteSnapshot, follower, nil},
		"coordinator":             {Coordinator, CompleteSnapshot, coordinator, []condition.Code{ran}},
		"unreadable record":       {Member, CompleteSnapshot, unreadable, []condition.Code{condition.LedgerRecordUnreadable}},
		"partial snapshot enough": {Member, PartialSnapshot, unreadable, []condition.Code{ran}},
		"no snapshot is taken":    {Member, NoSnapshot, nil, []condition.Code{ran}},
	} {
		synctest.Test(t, func(t *testing.T) {
			info := Info{Scope: c.scope, Input: c.input, Period: time.Hour}
			b := startLoop(t, c.site, Func(info, func(context.Context, *site.Snapshot) (condition.List, error) {
				return ran.New().List(), nil
			}))
			defer b.stop()
			synctest.Wait()
			require.Equal(t, c.want, b.loop.Conditions().Codes(), name)
		})
	}
}

// idler makes a controller an [Idler].
type idler struct {
	Controller
	isIdle bool
}

func (i idler) IsIdle(*site.Snapshot) bool { return i.isIdle }

func doNothing(context.Context, *site.Snapshot) (condition.List, error) { return nil, nil }

func stayPending(context.Context, *site.Snapshot) (condition.List, error) {
	return condition.List{{Code: "A"}}, nil
}

func TestLoop_PeersWakeOnlyControllersThatMayDependOnThem(t *testing.T) {
	info := Info{Scope: Member, Period: time.Hour}
	reading := func(read func(*site.Snapshot)) Controller {
		return Func(info, func(_ context.Context, s *site.Snapshot) (condition.List, error) {
			read(s)
			return nil, nil
		})
	}
	fail := func(context.Context, *site.Snapshot) (condition.List, error) { return nil, syscall.EIO }
	for name, c := range map[string]struct {
		controller Controller
		wakes      bool
	}{
		"reads the ledger": {reading(func(s *site.Snapshot) { s.IsSingleNode() }), false},
		"reads facts":      {reading(func(s *site.Snapshot) { s.Facts("a") }), true},
		"reads liveness":   {reading(func(s *site.Snapshot) { s.IsOnline("a") }), true},
		"reads etcd":       {reading(func(s *site.Snapshot) { s.IsEtcdFull() }), true},
		"declares them":    {Func(Info{Scope: Member, Period: time.Hour, WatchesPeers: true}, doNothing), true},
		"has no snapshot":  {Func(Info{Scope: Machine, Period: time.Hour}, doNothing), true},
		"has a condition":  {Func(info, stayPending), true},
		"has failed":       {Func(info, fail), true},
		"is idle":          {idler{Func(info, doNothing), true}, false},
		"is not idle":      {idler{Func(info, doNothing), false}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := startLoop(t, &fixedSite{}, c.controller)
			defer b.stop()
			time.Sleep(2 * Debounce)
			b.loop.Peers.Notify()
			synctest.Wait()
			require.Equal(t, c.wakes, b.loop.Runs() == 2, name)
		})
	}
}

func TestLoop_DoesNotMissChangeOfPeersDuringRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		info := Info{Scope: Member, Period: time.Hour}
		c := Func(info, func(_ context.Context, s *site.Snapshot) (condition.List, error) {
			<-resume
			s.IsOnline("a")
			return nil, nil
		})
		b := startLoop(t, &fixedSite{}, c)
		defer b.stop()
		synctest.Wait()
		b.loop.Peers.Notify()
		close(resume)
		time.Sleep(time.Second)
		require.EqualValues(t, 2, b.loop.Runs())
	})
}

func TestLoop_SlowsDownIdlerOnlyWhileItIsIdle(t *testing.T) {
	info := Info{Scope: Member, Period: 10 * time.Second}
	for name, c := range map[string]struct {
		idler idler
		runs  uint64
	}{
		"idle":            {idler{Func(info, doNothing), true}, 2},
		"not idle":        {idler{Func(info, doNothing), false}, 7},
		"has a condition": {idler{Func(info, stayPending), true}, 7},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := startLoop(t, &fixedSite{}, c.idler)
			defer b.stop()
			time.Sleep(IdlePeriod + time.Second)
			require.Equal(t, c.runs, b.loop.Runs(), name)
		})
	}
}

func TestFailure_ClassifiesCommonCauses(t *testing.T) {
	for err, want := range map[error]condition.Code{
		ledger.ErrNoQuorum: condition.ControllerLacksQuorum,
		syscall.ENOSPC:     condition.ControllerLacksSpace,
		syscall.EIO:        condition.ControllerFailed,
	} {
		require.Equal(t, want, failure("r", fmt.Errorf("write: %w", err)).Code)
	}
}
