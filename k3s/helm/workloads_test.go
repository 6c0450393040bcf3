package helm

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

func TestPod_FlapsUntilItHasOutlivedItsLastRun(t *testing.T) {
	for _, tc := range []struct {
		ran, since time.Duration
		reason     string
		flaps      bool
	}{
		{time.Second, 30 * time.Second, "Error", true},
		{time.Second, 2 * time.Minute, "Error", false},
		{3 * time.Minute, 2 * time.Minute, "OOMKilled", true},
		{24 * time.Hour, 11 * time.Minute, "Error", false},
		{time.Hour, time.Second, "Unknown", false}, // its node has rebooted
	} {
		end := time.Now().Add(-tc.since)
		live := decodeTestObject(t, fmt.Sprintf(`"status": {"containerStatuses": [{"restartCount": 1, "lastState": {"terminated":
			{"reason": %q, "exitCode": 1, "startedAt": %q, "finishedAt": %q}}}]}`,
			tc.reason, end.Add(-tc.ran).Format(time.RFC3339), end.Format(time.RFC3339)))
		require.Equal(t, tc.flaps, live.pod("").IsFlapping, tc)
	}
}
