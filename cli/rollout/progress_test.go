package rollout

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/roles/rollout"
)

// period is a state of a rollout to the nodes a and b, and how long it lasts.
type period struct {
	length time.Duration
	phase  rollout.Phase
	a, b   api.RolloutMachine
}

func at(step rollout.Step, reasons ...condition.Condition) api.RolloutMachine {
	return api.RolloutMachine{Step: step, Conditions: condition.List(reasons).Explain(nil)}
}

// watch returns the lines of progress, each after the time since the start.
func watch(t *testing.T, periods ...period) (lines []string) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		progress := cmdutil.NewProgress(&out)
		start := time.Now()
		for _, p := range periods {
			p.a.ID, p.a.Hostname = "A", "a"
			p.b.ID, p.b.Hostname = "B", "b"
			r := api.Rollout{Target: api.RolloutTarget{Version: "v2"}, State: p.phase, Machines: []api.RolloutMachine{p.a, p.b}}
			for range p.length / cmdutil.WatchInterval {
				require.NoError(t, printRolloutProgress(progress, r))
				for line := range strings.Lines(out.String()) {
					lines = append(lines, fmt.Sprint(time.Since(start), " ", strings.TrimSpace(line[len(time.TimeOnly):])))
				}
				out.Reset()
				time.Sleep(cmdutil.WatchInterval)
			}
		}
	})
	return lines
}

var (
	unhealthy = condition.UpgradeNotHealthy.New()
	onTrial   = condition.ImageOnTrial.New("image", "v2")
	noCause   = condition.NoCauseReported.New("node", "a")
	queued    = at(rollout.Waiting, condition.WaitingForMasterUpgrade.New("node", "a"))
)

func TestRolloutProgress_PrintsOnlyTheStepsOfAGoodUpgrade(t *testing.T) {
	require.Equal(t, []string{
		"0s v2: in progress", "0s a: downloading", "0s b: downloading",
		"1m0s a: draining", "1m0s b: waiting",
		"2m0s a: restarting",
		"4m0s a: verifying",
		"5m0s a: done", "5m0s b: draining",
	}, watch(t,
		period{time.Minute, rollout.PhaseStaging, at(rollout.Staging), at(rollout.Staging)},
		period{time.Minute, rollout.PhaseCanary, at(rollout.Draining, condition.RestartAwaitsWorkloads.New()), queued},
		period{time.Minute, rollout.PhaseCanary, at(rollout.Restarting, unhealthy, noCause), queued},
		period{time.Minute, rollout.PhaseCanary, at(rollout.Restarting, unhealthy, onTrial), queued},
		period{time.Minute, rollout.PhaseCanary, at(rollout.Soaking), queued},
		period{time.Minute, rollout.PhaseMasters, at(rollout.Done, unhealthy, noCause), at(rollout.Draining)},
	))
}

func TestRolloutProgress_PrintsAReasonThatLastsOnce(t *testing.T) {
	blocked := at(rollout.Waiting, condition.WaitingForOfflineMaster.New("node", "b"))
	require.Equal(t, []string{
		"0s v2: in progress", "0s a: waiting", "0s b: unreachable", "1m30s a: waiting: " + blocked.Conditions.Paragraph(),
	}, watch(t, period{time.Hour, rollout.PhaseMasters, blocked, at(rollout.Offline)}))
}

func TestRolloutProgress_PrintsReasonsThatAlternateOrChange(t *testing.T) {
	var crashLoop []period
	for restarts := range 10 {
		crashing := condition.WaitingForWorkload.New("workload", "db", "reason", fmt.Sprint("restarts: ", restarts))
		crashLoop = append(crashLoop,
			period{10 * time.Second, rollout.PhaseCanary, at(rollout.Draining, crashing), queued},
			period{10 * time.Second, rollout.PhaseCanary, at(rollout.Draining), queued})
	}
	require.Equal(t, []string{"3m0s a: draining: Waiting for db: restarts: 9."}, watch(t, crashLoop...)[3:])
}

func TestRolloutProgress_OmitsABriefReasonThatReturns(t *testing.T) {
	brief := period{cmdutil.WatchInterval, rollout.PhaseMasters, at(rollout.Done), queued}
	long := period{time.Hour, rollout.PhaseMasters, at(rollout.Soaking), queued}
	require.NotContains(t, strings.Join(watch(t, brief, long, brief), "\n"), queued.Conditions.Paragraph())
}

func TestRolloutProgress_ExplainsTheWindowAndASkippedNodeAtOnce(t *testing.T) {
	deferred := at(rollout.Waiting, condition.WaitingForWindow.New("time", "Sat 2 Jan 02:00 UTC"))
	skipped := at(rollout.Skipped, condition.ManualUpgrade.New())
	require.Equal(t, []string{
		"0s v2: in progress",
		"0s a: waiting: " + deferred.Conditions.Paragraph(),
		"0s b: skipped: " + skipped.Conditions.Paragraph(),
	}, watch(t, period{time.Hour, rollout.PhaseCanary, deferred, skipped}))
}
