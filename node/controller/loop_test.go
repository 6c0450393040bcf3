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

type reconcilerFunc func(context.Context, *site.Snapshot) (Result, error)

func (f reconcilerFunc) Reconcile(ctx context.Context, s *site.Snapshot) (Result, error) {
	return f(ctx, s)
}

// with returns c with a reconciler that returns only conditions.
func with(c Controller, run func(context.Context, *site.Snapshot) (condition.List, error)) Controller {
	c.Reconciler = reconcilerFunc(func(ctx context.Context, s *site.Snapshot) (Result, error) {
		conditions, err := run(ctx, s)
		return Result{Conditions: conditions}, err
	})
	return c
}

// machine is like with, for a controller that needs no site.
func machine(c Controller, run func(context.Context) (condition.List, error)) Controller {
	return with(c, func(ctx context.Context, _ *site.Snapshot) (condition.List, error) { return run(ctx) })
}

// returning returns a reconciler whose result is the current value of *r.
func returning(r *Result) Reconciler {
	return Func(func(_ context.Context, r *Result, _ *site.Snapshot) (Result, error) { return *r, nil }, r)
}

// change notifies the loop, and waits until it has run.
func (b *fixture) change() {
	b.changed.Notify()
	time.Sleep(time.Second)
	synctest.Wait()
}

func (b *fixture) facts() (f site.Facts) {
	b.loop.ReportFacts(&f)
	return f
}

func TestLoop_RunsImmediatelyAndThenPeriodically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs []time.Duration
		begun := time.Now()
		b := startLoop(t, nil, machine(Controller{Name: "r", Period: 10 * time.Second}, func(context.Context) (condition.List, error) {
			runs = append(runs, time.Since(begun))
			return nil, nil
		}))
		time.Sleep(25 * time.Second)
		b.stop()
		require.Equal(t, []time.Duration{0, 10 * time.Second, 20 * time.Second}, runs)
	})
}

func TestLoop_RunsEarlierOnlyWhileResultAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs []time.Duration
		begun := time.Now()
		b := startLoop(t, nil, Controller{Reconciler: reconcilerFunc(func(context.Context, *site.Snapshot) (Result, error) {
			if runs = append(runs, time.Since(begun)); len(runs) < 3 {
				return Result{Next: time.Second}, nil
			}
			return Result{}, nil
		})})
		time.Sleep(90 * time.Second)
		b.stop()
		require.Equal(t, []time.Duration{0, time.Second, 2 * time.Second, DefaultPeriod}, runs)
	})
}

func TestLoop_RunsAfterChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int32
		b := startLoop(t, nil, machine(Controller{Name: "r", Period: time.Hour}, func(context.Context) (condition.List, error) {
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
		b = startLoop(t, nil, machine(Controller{Name: "r", Period: time.Hour}, func(context.Context) (condition.List, error) {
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
		b := startLoop(t, nil, machine(Controller{Name: "r", Period: time.Hour}, func(context.Context) (condition.List, error) {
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
		b := startLoop(t, nil, machine(Controller{Name: "r", Period: time.Hour, MinInterval: 2 * time.Second}, func(context.Context) (condition.List, error) {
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
		b := startLoop(t, nil, machine(Controller{Name: "r", Period: time.Hour}, func(context.Context) (condition.List, error) {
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
		want := retryPolicy.Min
		for i := 1; i < len(failed); i++ {
			require.Equal(t, want, failed[i].Sub(failed[i-1]))
			want = min(2*want, retryPolicy.Max)
		}
		require.Greater(t, len(failed), 6)

		set(false)
		time.Sleep(retryPolicy.Max + time.Second)
		require.Empty(t, b.loop.Conditions())
		set(true)
		n := len(seen())
		b.changed.Notify()
		time.Sleep(retryPolicy.Min + time.Second)
		require.Len(t, seen(), n+2, "the backoff starts again")
		b.stop()
	})
}

func TestLoop_DropsConditionsOfStoppedController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startLoop(t, nil, machine(Controller{Name: "first", Period: time.Hour}, func(context.Context) (condition.List, error) {
			return condition.List{{Code: "A"}}, nil
		}))
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		b.loop.Start(ctx, &group, nil, machine(Controller{Name: "second", Period: time.Hour}, func(context.Context) (condition.List, error) {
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
		b := startLoop(t, nil, machine(Controller{Name: "r", Period: time.Hour}, func(ctx context.Context) (condition.List, error) {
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
			b := startLoop(t, nil, machine(Controller{Name: "r", Period: time.Hour, WatchesStaging: staging}, count))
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
		l.Start(ctx, &group, nil, machine(Controller{Name: "r", Period: time.Second}, func(context.Context) (condition.List, error) {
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
		"member":                   {Scope{}, CompleteSnapshot, follower, []condition.Code{ran}},
		"not the coordinator":      {Coordinator, CompleteSnapshot, follower, nil},
		"coordinator":              {Coordinator, CompleteSnapshot, coordinator, []condition.Code{ran}},
		"unreadable record":        {Scope{}, CompleteSnapshot, unreadable, []condition.Code{condition.LedgerRecordUnreadable}},
		"unreadable, out of scope": {Coordinator, CompleteSnapshot, unreadable, nil},
		"partial snapshot enough":  {Scope{}, PartialSnapshot, unreadable, []condition.Code{ran}},
		"no snapshot is taken":     {Scope{}, NoSnapshot, nil, []condition.Code{ran}},
	} {
		synctest.Test(t, func(t *testing.T) {
			info := Controller{Scope: c.scope, Input: c.input, Period: time.Hour}
			b := startLoop(t, c.site, with(info, func(context.Context, *site.Snapshot) (condition.List, error) {
				return ran.New().List(), nil
			}))
			defer b.stop()
			synctest.Wait()
			require.Equal(t, c.want, b.loop.Conditions().Codes(), name)
		})
	}
}

func doNothing(context.Context, *site.Snapshot) (condition.List, error) { return nil, nil }

func stayPending(context.Context, *site.Snapshot) (condition.List, error) {
	return condition.List{{Code: "A"}}, nil
}

func TestLoop_PeersWakeOnlyControllersThatMayDependOnThem(t *testing.T) {
	info := Controller{Period: time.Hour}
	reading := func(read func(*site.Snapshot)) Controller {
		return with(info, func(_ context.Context, s *site.Snapshot) (condition.List, error) {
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
		"declares them":    {with(Controller{Period: time.Hour, WatchesPeers: true}, doNothing), true},
		"has no snapshot":  {with(Controller{Input: NoSnapshot, Period: time.Hour}, doNothing), true},
		"has a condition":  {with(info, stayPending), true},
		"has failed":       {with(info, fail), true},
		"is waiting":       {Controller{Reconciler: returning(&Result{Next: time.Minute})}, true},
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
		info := Controller{Period: time.Hour}
		c := with(info, func(_ context.Context, s *site.Snapshot) (condition.List, error) {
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

func TestLoop_StoresFactsAndAnnouncesOnlyTheirChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stratum := func(n int) Result { return Result{Facts: func(f *site.Facts) { f.ClockStratum = n }} }
		var result Result
		source := &fixedSite{}
		b := startLoop(t, source, Controller{Reconciler: returning(&result)})
		b.change()
		// An announcement runs every controller once more.
		isAnnounced := func(r Result) bool {
			result = r
			before := b.loop.Runs()
			b.change()
			return b.loop.Runs() == before+2
		}
		require.True(t, isAnnounced(stratum(1)))
		require.False(t, isAnnounced(stratum(1)))
		require.True(t, isAnnounced(stratum(2)))
		require.False(t, isAnnounced(Result{}))
		require.Equal(t, 2, b.facts().ClockStratum, "a result without facts keeps them")

		source.err = errors.New("unknown field")
		b.change()
		require.Equal(t, 2, b.facts().ClockStratum, "so does a paused controller")
		b.stop()
		require.Zero(t, b.facts())
	})
}

// firstRun reports the time of its first run as a fact.
type firstRun struct{ at time.Time }

func (c *firstRun) Reconcile(_ context.Context, _ *site.Snapshot) (Result, error) {
	if c.at.IsZero() {
		c.at = time.Now()
	}
	first := c.at.String()
	return Result{Conditions: condition.List{{Code: "A"}}, Facts: func(f *site.Facts) { f.Version = first }}, nil
}

func TestLoop_DiscardsResultAndStateWithScopeOrTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := &fixedSite{snapshot: site.Snapshot{LeaderSince: time.Unix(1, 0)}}
		isIncluded := true
		scope := Scope{Includes: func(*site.Snapshot) bool { return isIncluded }}
		b := startLoop(t, source, Controller{Reconciler: PerTerm(firstRun{}), Scope: scope})
		defer b.stop()
		b.change()
		first := b.facts()
		b.change()
		require.Equal(t, first, b.facts(), "the state lasts for the term")

		source.snapshot.LeaderSince = time.Unix(2, 0)
		b.change()
		second := b.facts()
		require.NotEqual(t, first, second)

		isIncluded = false
		runs := b.loop.Runs()
		b.change()
		require.Zero(t, b.facts())
		require.Empty(t, b.loop.Conditions())
		require.Equal(t, runs, b.loop.Runs())

		isIncluded = true
		b.change()
		require.NotZero(t, b.facts())
		require.NotEqual(t, second, b.facts())
	})
}

func TestLoop_ClosesControllerAfterItsLastRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls []string
		c := Controller{Close: func() { calls = append(calls, "close") }}
		startLoop(t, nil, machine(c, func(ctx context.Context) (condition.List, error) {
			<-ctx.Done()
			calls = append(calls, "run")
			return nil, nil
		})).stop()
		require.Equal(t, []string{"run", "close"}, calls)
	})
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
