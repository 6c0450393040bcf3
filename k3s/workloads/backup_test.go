package workloads

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBackupOf_TakesTheLimitFromTheManifest(t *testing.T) {
	declare := func(kind, maxAge string) object {
		o := newObject("batch/v1", kind, "shop", "backup")
		o.SetAnnotations(map[string]string{maxAgeAnnotation: maxAge})
		return o
	}
	live, err := decodeLive([]byte(`{"apiVersion": "batch/v1", "kind": "CronJob",
		"metadata": {"creationTimestamp": "2027-01-01T00:00:00Z", "annotations": {"muster/backup-max-age": "99h"}},
		"status": {"active": [{"name": "backup-1"}], "lastSuccessfulTime": "2027-01-01T01:00:00Z"}}`))
	require.NoError(t, err)
	created := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

	require.Equal(t, &Backup{3 * time.Hour, created, created.Add(time.Hour)}, backupOf(declare("CronJob", "3h"), live))
	require.Equal(t, &Backup{MaxAge: 3 * time.Hour}, backupOf(declare("CronJob", "3h"), liveObject{}))
	require.Zero(t, backupOf(declare("CronJob", "daily"), live).MaxAge)
	require.Nil(t, backupOf(declare("Job", "3h"), live))
	require.Nil(t, backupOf(newObject("batch/v1", "CronJob", "shop", "report"), live))
	require.Empty(t, live.notReadyReason())
}
