package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/roles"
)

func TestRingObserver_CountsOnlyTimeWithoutRegression(t *testing.T) {
	type period struct {
		length                         time.Duration
		failing                        api.CheckName
		isOff, isDeferred, lacksQuorum bool
	}
	const hour, minute, app = time.Hour, time.Minute, api.CheckApplication
	for name, c := range map[string]struct {
		periods []period
		want    string
	}{
		"a good day":          {[]period{{length: 9 * hour}}, "passed"},
		"half a day":          {[]period{{length: 4 * hour}}, "running"},
		"a short failure":     {[]period{{length: hour}, {length: minute / 6, failing: app}, {length: 9 * hour}}, "failed"},
		"after the wait":      {[]period{{length: 9 * hour}, {length: hour, failing: app}}, "passed"},
		"it never works":      {[]period{{length: hour, failing: app}}, "failed"},
		"before its window":   {[]period{{length: 9 * hour, isDeferred: true}}, "running"},
		"an old fault":        {[]period{{length: 9 * hour, failing: api.CheckDisks}}, "passed"},
		"an old fault recurs": {[]period{{length: hour}, {length: hour, failing: api.CheckDisks}}, "failed"},
		"without quorum": {
			[]period{{length: hour}, {length: hour, failing: api.CheckNodes, lacksQuorum: true}, {length: 9 * hour}},
			"failed",
		},
		"the night does not count": {[]period{{length: hour}, {length: 12 * hour, isOff: true}, {length: hour}}, "running"},
		"the night is no failure": {[]period{
			{length: 5 * hour},
			{length: minute / 2, failing: api.CheckNodes},
			{length: 12 * hour, isOff: true},
			{length: 4 * minute, failing: app},
			{length: 4 * hour},
		}, "passed"},
	} {
		trial := roles.RingTrial{Run: 1, Wait: 8 * hour}
		trial.Observation.Baseline = roles.FailedChecks{string(api.CheckDisks): nil}
		observer, now, writes := RingObserver{}, time.Unix(0, 0), 0
		for _, p := range c.periods {
			h := apitest.Health()
			if p.failing != "" {
				h = apitest.Health(api.Check{Name: p.failing, State: api.CheckFailing})
			}
			for end := now.Add(p.length); now.Before(end); now = now.Add(10 * time.Second) {
				if p.isOff {
					observer = RingObserver{}
				} else if next, isDue := observer.Observe(now, trial, h, !p.isDeferred); isDue && !p.lacksQuorum {
					trial.Observation = next
					writes++
				}
			}
		}
		assert.Equal(t, c.want == "failed", trial.HasFailed(), name)
		assert.Equal(t, c.want == "running", trial.IsRunning(), name)
		assert.LessOrEqual(t, writes, 50, name)
	}
}
