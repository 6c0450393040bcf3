package application

import (
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
)

// maxClockSkew is how far ahead of this node's clock another master may have dated a backup.
const maxClockSkew = 5 * time.Minute

// checkBackups returns the result of [api.CheckBackup], and [api.Health.LastBackup]. A CronJob whose first success is
// not due yet neither fails the check nor lets it pass.
func checkBackups(o observation, now time.Time) (r health.Result, last time.Time) {
	var successes []time.Time
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if object.Backup == nil {
				continue
			}
			successes = append(successes, object.Backup.LastSuccess)
			name := object.Namespace + "/" + object.Name
			if problem := backupProblem(name, *object.Backup, now); !problem.IsZero() {
				r.Fail(name, problem)
			}
		}
	}
	if len(successes) > 0 {
		last = slices.MinFunc(successes, time.Time.Compare)
	}
	switch {
	case r.State == api.CheckFailing:
		return r, last
	case last.IsZero():
		return health.NotApplicable(), last
	}
	return health.ResultOf(), last
}

func backupProblem(name string, b workloads.Backup, now time.Time) condition.Condition {
	since := b.LastSuccess
	if since.IsZero() {
		since = b.Created
	}
	switch age := now.Sub(since); {
	case b.MaxAge <= 0:
		return condition.BackupMaxAgeInvalid.New("cronjob", name)
	case age > b.MaxAge:
		return condition.BackupOverdue.New("cronjob", name, "limit", b.MaxAge)
	case age < -maxClockSkew:
		return condition.BackupInFuture.New("cronjob", name, "time", since.Format(time.RFC3339))
	}
	return condition.Condition{}
}
