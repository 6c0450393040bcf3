package application

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
)

func TestCheckBackups_NeedsARecentSuccessOfEachCronJob(t *testing.T) {
	type backups = []*workloads.Backup
	now := time.Unix(2e9, 0)
	recent, old, future, never := now.Add(-time.Minute), now.Add(-2*time.Hour), now.Add(time.Hour), time.Time{}
	hourly := func(created, succeeded time.Time) *workloads.Backup {
		return &workloads.Backup{MaxAge: time.Hour, Created: created, LastSuccess: succeeded}
	}
	for name, c := range map[string]struct {
		backups backups
		state   api.CheckState
		cause   condition.Code
		last    time.Time
	}{
		"none":                  {backups{nil}, api.CheckNotApplicable, "", never},
		"not due yet":           {backups{hourly(recent, never)}, api.CheckNotApplicable, "", never},
		"recent":                {backups{hourly(old, now), hourly(old, recent)}, api.CheckPassing, "", recent},
		"one is old":            {backups{hourly(old, now), hourly(old, old)}, api.CheckFailing, condition.BackupOverdue, old},
		"never succeeded":       {backups{hourly(old, never)}, api.CheckFailing, condition.BackupOverdue, never},
		"deleted":               {backups{hourly(never, never)}, api.CheckFailing, condition.BackupOverdue, never},
		"the clock was ahead":   {backups{hourly(old, future)}, api.CheckFailing, condition.BackupInFuture, future},
		"created in the future": {backups{hourly(future, never)}, api.CheckFailing, condition.BackupInFuture, never},
		"an invalid annotation": {backups{{LastSuccess: now}}, api.CheckFailing, condition.BackupMaxAgeInvalid, now},
	} {
		var chart chartState
		for _, b := range c.backups {
			chart.objects = append(chart.objects, workloads.Object{Backup: b})
		}
		result, last := checkBackups(observation{charts: []chartState{chart}}, now)
		require.Equal(t, c.state, result.State, name)
		require.Equal(t, c.cause, condition.First(result.Causes...).Code, name)
		require.Equal(t, c.last, last, name)
	}
}

// Every chart of the fake has an overdue backup, so all the other tests show that this fails no trial.
func TestBackupCheck_FailsAloneAndExpires(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, _ *fakeHelm) {
		r.run(health.Interval)
		results, _ := r.controller.Health()
		require.Equal(t, api.CheckPassing, results[api.CheckApplication].State)
		require.Equal(t, api.CheckFailing, results[api.CheckBackup].State)

		time.Sleep(health.SuccessLifetime)
		results, _ = r.controller.Health()
		require.NotContains(t, results, api.CheckBackup)
	})
}
