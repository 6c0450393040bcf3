package workloads

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func decodeTestObject(t *testing.T, fields string) liveObject {
	t.Helper()
	live, err := decodeLive([]byte(`{"kind": "Test", ` + fields + `}`))
	require.NoError(t, err)
	return live
}

func TestWorkload_VersionFollowsTheTemplateButNotTheReplicas(t *testing.T) {
	version := func(annotations string, replicas int) uint32 {
		fields := fmt.Sprintf(`"metadata": {"uid": "a", "annotations": {%s}}, "spec": {"replicas": %d}`, annotations, replicas)
		return decodeTestObject(t, fields).workload("Deployment").Version
	}
	const first, second = `"deployment.kubernetes.io/revision": "1"`, `"deployment.kubernetes.io/revision": "2"`
	const fromManifest = `, "objectset.rio.cattle.io/owner-name": "web"`
	require.Equal(t, version(first, 1), version(first, 5))
	require.NotEqual(t, version(first, 1), version(second, 1))
	require.Equal(t, version(first+fromManifest, 1), version(second+fromManifest, 1), "the change itself may replace it")
}

func TestWorkload_IsUpdatingOnlyWithPodsOfAnEarlierTemplate(t *testing.T) {
	for status, want := range map[string]bool{
		`"replicas": 3, "updatedReplicas": 3`:                                                false,
		`"replicas": 3, "updatedReplicas": 2`:                                                true,
		`"replicas": 3, "updatedReplicas": 2, "currentRevision": "a", "updateRevision": "b"`: true,
		`"replicas": 3, "updatedReplicas": 2, "currentRevision": "a", "updateRevision": "a"`: false, // a pod is terminating
		`"currentNumberScheduled": 3, "updatedNumberScheduled": 2`:                           true,
	} {
		require.Equal(t, want, decodeTestObject(t, `"status": {`+status+`}`).workload("Test").IsUpdating, status)
	}
}

func TestWithAddons_GivesAnAddonTheProblemOfItsJobOrRelease(t *testing.T) {
	find := func(all []Workload) Workload {
		for _, w := range all {
			if w.Name == "traefik" {
				return w
			}
		}
		return Workload{}
	}
	absent := find(withAddons(nil, nil))
	require.Empty(t, absent.NotReady)
	for _, name := range []string{"traefik", "helm-install-traefik"} {
		deployed := []Workload{{Object: Object{Kind: "Deployment", Namespace: "kube-system", Name: "traefik", Wanted: 1}}}
		broken := find(withAddons(deployed, []Object{{Name: name, NotReady: "it has failed"}}))
		require.NotEmpty(t, broken.NotReady)
		require.Equal(t, absent.Version, broken.Version, "an add-on that the change brings is in the baseline")
	}
}

func TestPod_FlapsOnlyShortlyAfterACrash(t *testing.T) {
	for _, tc := range []struct {
		since           time.Duration
		reason, waiting string
		flaps           bool
	}{
		{30 * time.Second, "Error", "", true},
		{2 * time.Minute, "OOMKilled", "", false},
		{4 * time.Minute, "Error", "CrashLoopBackOff", true},
		{time.Second, "Unknown", "", false}, // its node has rebooted
	} {
		live := decodeTestObject(t, fmt.Sprintf(`"status": {"containerStatuses": [{"state": {"waiting": {"reason": %q}},
			"lastState": {"terminated": {"reason": %q, "exitCode": 1, "finishedAt": %q}}}]}`,
			tc.waiting, tc.reason, time.Now().Add(-tc.since).Format(time.RFC3339)))
		require.Equal(t, tc.flaps, live.pod("").IsFlapping, tc)
	}
}

func TestPod_RecoversAfterTwiceItsLastLifetime(t *testing.T) {
	for _, tc := range []struct {
		ranFor, runningFor time.Duration
		hasRecovered       bool
	}{
		{time.Second, 50 * time.Second, false},
		{time.Second, 70 * time.Second, true},
		{80 * time.Second, 150 * time.Second, false},
		{80 * time.Second, 170 * time.Second, true},
		{24 * time.Hour, 9 * time.Minute, false},
		{24 * time.Hour, 11 * time.Minute, true},
	} {
		ago := func(d time.Duration) string { return time.Now().Add(-d).Format(time.RFC3339) }
		live := decodeTestObject(t, fmt.Sprintf(`"status": {"containerStatuses": [{"state": {"running": {"startedAt": %q}},
			"lastState": {"terminated": {"reason": "Error", "exitCode": 1, "startedAt": %q, "finishedAt": %[1]q}}}]}`,
			ago(tc.runningFor), ago(tc.runningFor+tc.ranFor)))
		require.Equal(t, tc.hasRecovered, live.pod("").Crash.At.IsZero(), tc)
	}
}
