package health

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

var failed = ResultOf(condition.IPForwardingDisabled.New())

func TestEvidence_States(t *testing.T) {
	// Each letter is a probe at its due time: passed, failed, unknown or not applicable. "." is an interval without one.
	results := map[rune]Result{'p': ResultOf(), 'f': failed, 'u': {}, 'n': NotApplicable()}
	for probes, want := range map[string]api.CheckState{
		"":            api.CheckUnknown,
		"p":           api.CheckPassing,
		"p..":         api.CheckUnknown,
		"n..":         api.CheckUnknown,
		"f..":         api.CheckUnknown,
		"fp":          api.CheckPassing,
		"pf":          api.CheckPassing,
		"pfffpp":      api.CheckPassing,
		"pfffffff":    api.CheckFailing,
		"pfffffffp":   api.CheckFailing,
		"pfffffffpp":  api.CheckPassing,
		"pfpfpfpfpfp": api.CheckFailing,
		"puuuuuuu":    api.CheckUnknown,
		"nf":          api.CheckFailing,
		"nu":          api.CheckUnknown,
	} {
		synctest.Test(t, func(t *testing.T) {
			e := NewEvidence(Interval, Grace)
			for _, probe := range probes {
				if probe == '.' {
					time.Sleep(Interval)
					continue
				}
				time.Sleep(e.Pause())
				e.Record(results[probe])
			}
			require.Equal(t, want, e.Result().State, probes)
		})
	}
}

func TestEvidence_PassesOnlyAfterARecentSuccess(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		results := rapid.SliceOf(rapid.SampledFrom([]Result{ResultOf(), failed, {}, NotApplicable()})).Draw(rt, "results")
		pauses := rapid.SliceOfN(rapid.IntRange(0, 90), len(results), len(results)).Draw(rt, "pauses")
		var oldest time.Duration
		synctest.Test(t, func(*testing.T) {
			e := NewEvidence(Interval, Grace)
			var passedAt time.Time
			for i, r := range results {
				if e.Record(r); r.State == api.CheckPassing {
					passedAt = time.Now()
				}
				time.Sleep(time.Duration(pauses[i]) * time.Second)
				if e.Result().State == api.CheckPassing {
					oldest = max(oldest, time.Since(passedAt))
				}
			}
		})
		require.Less(rt, oldest, SuccessLifetime)
	})
}

func TestEvidence_FailsLastinglyByTheRateOfFailures(t *testing.T) {
	for pattern, fails := range map[string]bool{"fpp": true, "fp": true, "ffffpppppp": true, "fppppppp": false} {
		synctest.Test(t, func(t *testing.T) {
			e := NewEvidence(Interval, Grace)
			e.Record(ResultOf())
			start := time.Now()
			for _, probe := range strings.Repeat(pattern, 50) {
				e.Record(map[rune]Result{'p': ResultOf(), 'f': failed}[probe])
				time.Sleep(e.Pause())
				if time.Since(start) > 90*time.Second {
					require.Equal(t, fails, e.Result().State == api.CheckFailing, pattern)
				}
			}
			for range recoveryTime / RetryInterval {
				e.Record(ResultOf())
				time.Sleep(e.Pause())
			}
			require.Equal(t, api.CheckPassing, e.Result().State, pattern)
		})
	}
}
