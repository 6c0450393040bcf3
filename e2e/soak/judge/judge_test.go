package judge

import (
	"errors"
	"go/build"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var errRefused = errors.New("refused")

func at(second int) time.Time { return time.Unix(int64(second), 0) }

// spans holds pairs of seconds: the first and the last of each span.
type spans []int

func (s spans) errAt(second int) error {
	for i := 0; i < len(s); i += 2 {
		if s[i] <= second && second <= s[i+1] {
			return errRefused
		}
	}
	return nil
}

// timeline describes 1,000 seconds of a site with one machine. Outside its spans, all is well.
type timeline struct {
	faults                         []Fault
	failing, degraded, unreachable spans
}

func (tl timeline) observe() Observations {
	o := Observations{Faults: tl.faults, Now: at(1000)}
	for second := range 1000 {
		now := at(second)
		verdict := Verdict{At: now, State: "healthy"}
		if tl.degraded.errAt(second) != nil {
			verdict = Verdict{At: now, State: "degraded", Reason: "Broken"}
		}
		o.Verdicts = append(o.Verdicts, verdict)
		o.Sales = append(o.Sales, Sale{Number: second, At: now, Ended: now, Err: tl.failing.errAt(second)})
		o.Logins = append(o.Logins, Login{At: now, Machine: "n1", Err: tl.unreachable.errAt(second)})
	}
	return o
}

func fault(injected, lifted int, blocks ...string) []Fault {
	return []Fault{{Name: "fault", Injected: at(injected), Lifted: at(lifted), Blocks: blocks}}
}

func TestEvaluate_FindsViolations(t *testing.T) {
	type found = map[Rule]int // the second of each violation
	for name, tc := range map[string]struct {
		timeline
		want found
	}{
		"all is well":                    {timeline{faults: fault(10, 20)}, nil},
		"outage of under two minutes":    {timeline{failing: spans{10, 129}}, nil},
		"outage of two minutes":          {timeline{failing: spans{10, 130}}, found{SilentOutage: 130}},
		"outage reported in time":        {timeline{failing: spans{10, 500}, degraded: spans{130, 500}}, nil},
		"outage reported late":           {timeline{failing: spans{10, 500}, degraded: spans{131, 500}}, found{SilentOutage: 130}},
		"report withdrawn":               {timeline{failing: spans{10, 500}, degraded: spans{20, 29}}, found{SilentOutage: 150}},
		"a few sales get through":        {timeline{failing: spans{10, 70, 75, 140}}, found{SilentOutage: 130}},
		"two short outages":              {timeline{failing: spans{10, 70, 76, 140}}, nil},
		"slow recovery":                  {timeline{faults: fault(10, 20), degraded: spans{10, 600}}, nil},
		"stays degraded":                 {timeline{faults: fault(10, 20), degraded: spans{10, 700}}, found{NoRecovery: 620}},
		"relapse":                        {timeline{faults: fault(10, 20), degraded: spans{90, 700}}, found{NoRecovery: 620}},
		"never sells again":              {timeline{faults: fault(10, 20), failing: spans{10, 999}}, found{SilentOutage: 130, NoRecovery: 620}},
		"run ends before the deadline":   {timeline{faults: fault(10, 500), degraded: spans{10, 999}}, nil},
		"next fault before the deadline": {timeline{faults: append(fault(10, 20), fault(500, 700)...), degraded: spans{500, 700}}, nil},
		"fault is still held": {
			timeline{faults: []Fault{{Injected: at(10), Blocks: []string{"n1"}}}, degraded: spans{10, 999}, unreachable: spans{10, 999}}, nil,
		},
		"unreachable while it boots":  {timeline{faults: fault(10, 300, "n1"), unreachable: spans{10, 400}}, nil},
		"unreachable after the fault": {timeline{faults: fault(10, 300, "n1"), unreachable: spans{10, 500}}, found{Unreachable: 421}},
		"another machine is blocked":  {timeline{faults: fault(10, 300, "n2"), unreachable: spans{10, 300}}, found{Unreachable: 130}},
	} {
		t.Run(name, func(t *testing.T) {
			violations := Evaluate(tc.observe()).Violations
			require.Len(t, violations, len(tc.want))
			for _, v := range violations {
				require.Equal(t, at(tc.want[v.Rule]), v.At, v)
			}
		})
	}
}

func TestEvaluate_ReportsEachLostSaleOnce(t *testing.T) {
	o := timeline{failing: spans{1, 2}}.observe()
	o.Sales[4].Ended = at(9) // after both audits began
	o.Audits = []Audit{{At: at(5), Stored: map[int]bool{0: true, 2: true, 3: true}}}
	require.Empty(t, Evaluate(o).Violations, "an unacknowledged sale may be stored or not")

	loss := Audit{At: at(6), Stored: map[int]bool{0: true, 5: true}}
	o.Audits = append(o.Audits, loss, loss)
	violations := Evaluate(o).Violations
	require.Len(t, violations, 1)
	require.Equal(t, LostSale, violations[0].Rule)
}

func TestEvaluate_FindsFalseAlerts(t *testing.T) {
	planned := []Fault{{Injected: at(90), Lifted: at(200), IsPlanned: true}}
	for name, tc := range map[string]struct {
		timeline
		want int
	}{
		"idle":               {timeline{}, 1},
		"planned change":     {timeline{faults: planned}, 1},
		"long after a fault": {timeline{faults: fault(10, 20)}, 1},
		"just after a fault": {timeline{faults: fault(10, 60)}, 0},
		"during a fault":     {timeline{faults: fault(90, 200)}, 0},
		"during an outage":   {timeline{failing: spans{90, 105}}, 0},
	} {
		tc.degraded = spans{100, 110}
		require.Len(t, Evaluate(tc.observe()).FalseAlerts, tc.want, name)
	}
}

func TestEvaluate_TakesAnUpdateForNeitherAlertNorRecovery(t *testing.T) {
	o := timeline{faults: fault(10, 500), failing: spans{10, 500}}.observe()
	for i := range o.Verdicts {
		o.Verdicts[i].State = "updating"
	}
	outcome := Evaluate(o).Faults[0]
	require.Nil(t, outcome.Alert)
	require.Zero(t, outcome.Recovered)
	require.Len(t, Evaluate(o).Violations, 1, "nobody started an update")
	o.Faults[0].IsPlanned = true
	require.Empty(t, Evaluate(o).Violations)
}

func TestIsSteady_NeedsRecentSalesAndVerdicts(t *testing.T) {
	require.True(t, timeline{failing: spans{0, 980}}.observe().IsSteady(at(0)))
	require.False(t, timeline{}.observe().IsSteady(at(995)))
	require.False(t, timeline{failing: spans{995, 995}}.observe().IsSteady(at(0)))
	require.False(t, timeline{degraded: spans{995, 995}}.observe().IsSteady(at(0)))
	require.False(t, Observations{Now: at(1000)}.IsSteady(at(0)))
}

func TestReport_ShowsFaultsSalesAndViolations(t *testing.T) {
	faults := []Fault{{Name: "seen", Injected: at(10), Lifted: at(40)}, {Name: "missed", Injected: at(200), Lifted: at(330)}}
	o := timeline{faults: faults, failing: spans{10, 49, 200, 329}, degraded: spans{35, 59}}.observe()
	require.Equal(t, `FAULT   HELD   FAILED SALES  DETECTION  RECOVERY  REPORTED AS
seen    30s    40            25s        30s       degraded: Broken
missed  2m10s  130           -          10s       -
Sales: 830 of 1000 succeeded (83.0 %).
Longest outage: 2m9s, after missed.
Violation at 00:05:20: silent-outage after missed: Muster reported nothing for 2m9s of an outage in which 130 of 130 sales failed: refused
`, Evaluate(o).String())
}

func TestJudge_ImportsOnlyTheStandardLibrary(t *testing.T) {
	pkg, err := build.ImportDir(".", 0)
	require.NoError(t, err)
	for _, path := range pkg.Imports {
		require.NotContains(t, path, ".")
	}
}

func TestEvaluate_ChecksTheVerdictOnAChange(t *testing.T) {
	for change, want := range map[Change]int{
		{IsDone: true}: 0, {IsBad: true}: 0, {}: 1, {IsBad: true, IsDone: true}: 1,
		{IsDone: true, Err: errRefused}: 1, {IsBad: true, Err: errRefused}: 1,
	} {
		o := timeline{}.observe()
		o.Changes = []Change{change}
		require.Len(t, Evaluate(o).Violations, want, "%+v", change)
	}
}
