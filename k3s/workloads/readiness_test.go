package workloads

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/util/yaml"
)

func liveOf(t *testing.T, text string) liveObject {
	t.Helper()
	encoded, err := yaml.ToJSON([]byte("---\n" + text))
	require.NoError(t, err)
	live, err := decodeLive(encoded)
	require.NoError(t, err)
	return live
}

func TestNotReadyReason_ReportsAJobThatIsRetrying(t *testing.T) {
	for status, want := range map[string]string{
		"{active: 1, ready: 1}":            "",
		"{active: 1, ready: 1, failed: 1}": "",
		"{active: 1}":                      "0 of 1 pods are ready",
		"{failed: 2}":                      "2 of its pods failed",
		"{failed: 2, conditions: [{type: Complete, status: 'True'}]}": "",
	} {
		require.Equal(t, want, liveOf(t, "apiVersion: batch/v1\nkind: Job\nstatus: "+status).notReadyReason(), status)
	}
}

func TestNotReadyReason_FollowsTheConventions(t *testing.T) {
	const (
		apps       = "apiVersion: apps/v1\nmetadata: {generation: 2}\n"
		deployment = apps + "kind: Deployment\nspec: {replicas: 2}\nstatus: {conditions: [{type: Available, status: 'True'}], "
		set        = apps + "kind: StatefulSet\nstatus: {observedGeneration: 2, replicas: 2, "
		daemons    = apps + "kind: DaemonSet\nstatus: {observedGeneration: 2, desiredNumberScheduled: 2, currentNumberScheduled: 2, "
		custom     = "apiVersion: shop.example/v1\nkind: Till\nmetadata: {generation: 2}\n"
		crd        = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\n"
		job        = "apiVersion: batch/v1\nkind: Job\n"
		pod        = "apiVersion: v1\nkind: Pod\n"
		balancer   = "apiVersion: v1\nkind: Service\nspec: {type: LoadBalancer, clusterIP: 10.43.0.7}\n"
		available  = "readyReplicas: 2, availableReplicas: 2}\n"
		partition  = "spec: {replicas: 2, updateStrategy: {rollingUpdate: {partition: 1}}}"
	)
	for text, ready := range map[string]bool{
		deployment + "observedGeneration: 2, replicas: 2, updatedReplicas: 2, " + available: true,
		deployment + "observedGeneration: 1, replicas: 2, updatedReplicas: 2, " + available: false,
		deployment + "observedGeneration: 2, replicas: 3, updatedReplicas: 2, " + available: false,
		deployment + "observedGeneration: 2, replicas: 2, updatedReplicas: 1, " + available: false,
		deployment + "observedGeneration: 2, replicas: 2, updatedReplicas: 2}":              false,
		set + "updatedReplicas: 1, " + available + partition:                                true,
		set + "updatedReplicas: 0, " + available + partition:                                false,
		set + "updatedReplicas: 2}\n" + partition:                                           false,
		set + available + "spec: {replicas: 2, updateStrategy: {type: OnDelete}}":           true,
		daemons + "updatedNumberScheduled: 2, numberAvailable: 2, numberReady: 2}":          true,
		daemons + "updatedNumberScheduled: 1, numberAvailable: 2, numberReady: 2}":          false,
		apps + "kind: DaemonSet":                                            false,
		job + "status: {startTime: '2026-01-01T00:00:00Z'}":                 true,
		job + "status: {conditions: [{type: Failed, status: 'True'}]}":      false,
		pod + "status: {phase: Succeeded}":                                  true,
		pod + "status: {phase: Running}":                                    false,
		crd + "status: {conditions: [{type: Established, status: 'True'}]}": true,
		crd:    false,
		custom: true,
		custom + "status: {observedGeneration: 1}":                                               false,
		custom + "status: {conditions: [{type: Ready, status: 'False'}]}":                        false,
		custom + "status: {conditions: [{type: Stalled, status: 'True'}]}":                       false,
		"apiVersion: v1\nkind: Namespace\nmetadata: {deletionTimestamp: '2026-01-01T00:00:00Z'}": false,

		balancer: false,
		balancer + "status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}":                       true,
		"apiVersion: v1\nkind: PersistentVolumeClaim":                                           true,
		set + "}\nspec: {replicas: 2, updateStrategy: {type: OnDelete}}":                        false,
		pod + "status: {phase: Succeeded, conditions: [{type: Ready, status: 'False'}]}":        true,
		pod + "status: {phase: Failed}":                                                         false,
		custom + "status: {conditions: [{type: Available, status: 'False'}]}":                   false,
		custom + "status: {conditions: [{type: Degraded, status: 'True'}]}":                     false,
		custom + "status: {conditions: [{type: Ready, status: 'True', observedGeneration: 1}]}": false,
		custom + "status: {conditions: [{type: Ready, status: 'True', observedGeneration: 2}]}": true,
		custom + "status: {observedGeneration: 5d8f, conditions: {}}":                           true,
	} {
		require.Equal(t, ready, liveOf(t, text).notReadyReason() == "", text)
	}
}

func TestIsBlockedBy_SelectsOnlyObsoleteFailingPods(t *testing.T) {
	const (
		set      = "kind: StatefulSet\nmetadata: {generation: 2}\nstatus: {observedGeneration: 2, updateRevision: new}\n"
		old      = "kind: Pod\nmetadata: {creationTimestamp: '2999-01-01T00:00:00Z', labels: {controller-revision-hash: old}}\n"
		crashing = "status: {containerStatuses: [{restartCount: 3}]}"
	)
	for _, tc := range []struct {
		set, pod string
		want     bool
	}{
		{set, old + crashing, true},
		{set, "kind: Pod\nmetadata: {creationTimestamp: '2000-01-01T00:00:00Z'}", true},
		{set, old, false},
		{strings.Replace(set, "updateRevision", "currentRevision: old, updateRevision", 1), old + crashing, false},
		{set, "kind: Pod\nstatus: {conditions: [{type: Ready, lastTransitionTime: '2999-01-01T00:00:00Z'}]}", false},
		{set, old + "status: {conditions: [{type: Ready, lastTransitionTime: '2000-01-01T00:00:00Z'}]}", true},
		{set, old + "status: {conditions: [{type: Ready, status: 'True'}], containerStatuses: [{restartCount: 3}]}", false},
		{set, "kind: Pod\nmetadata: {labels: {controller-revision-hash: new}}\n" + crashing, false},
		{set + "spec: {updateStrategy: {type: OnDelete}}", old + crashing, false},
		{set + "spec: {updateStrategy: {rollingUpdate: {partition: 1}}}", old + crashing, false},
	} {
		owner, pod := liveOf(t, tc.set), liveOf(t, tc.pod)
		require.Equal(t, tc.want, owner.isBlockedBy(pod, pod.pod("")), "%s\n%s", tc.set, tc.pod)
	}
}
