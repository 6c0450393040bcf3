package workloads

import "time"

// maxAgeAnnotation marks a CronJob as a backup. Its value is the longest time allowed since its last success.
const maxAgeAnnotation = "muster/backup-max-age"

// Backup is the state of a CronJob that backs up the application. It has no part in the CronJob's readiness, so that
// the loss of the uplink rolls no release back.
type Backup struct {
	// MaxAge is not positive if the annotation is invalid.
	MaxAge time.Duration
	// Created is zero if the CronJob does not exist. LastSuccess is zero if none of its Jobs has succeeded.
	Created, LastSuccess time.Time
}

// backupOf returns nil unless the manifest declares a backup. live is zero if the object does not exist.
func backupOf(declared object, live liveObject) *Backup {
	text, isAnnotated := declared.GetAnnotations()[maxAgeAnnotation]
	if !isAnnotated || declared.groupKind() != "CronJob.batch" {
		return nil
	}
	maxAge, _ := time.ParseDuration(text) // zero on error
	lastSuccess, _ := time.Parse(time.RFC3339, live.Status.LastSuccessfulTime)
	return &Backup{MaxAge: maxAge, Created: live.Metadata.CreationTimestamp.UTC(), LastSuccess: lastSuccess}
}
