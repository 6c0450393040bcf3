package admin

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	webKey = "deployments/shop/web"

	beforeDrain = "2020-01-01T10:00:00Z"
	duringDrain = "2020-01-01T11:00:00Z"
	afterDrain  = "2020-01-01T12:00:00Z"
)

func readyNode(since, uncordoned, taints string) string {
	return fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}, "spec": {"taints": [%s]},
		"status": {"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": %q}]}}`,
		uncordonAnnotation, uncordoned, taints, since)
}

// newCrowdedCluster has two replicas that the drain of n2 has left on n1.
func newCrowdedCluster(t *testing.T) *addonCluster {
	a := newAddonCluster(t)
	a.Put(t, "nodes/n2", readyNode(beforeDrain, afterDrain, ""))
	a.Put(t, webKey, `{"spec": {"replicas": 2}}`)
	a.service.pods = map[string]*fakeReplica{
		"a": {node: "n1", ready: true, created: beforeDrain}, "b": {node: "n1", ready: true, created: duringDrain},
	}
	return a
}

func (a *addonCluster) spread(t *testing.T, onlyDNS bool) bool {
	evicted, err := a.cluster.Spread(t.Context(), onlyDNS)
	require.NoError(t, err)
	return evicted
}

func TestSpread_StopsIfReplacementLandsOnSameNode(t *testing.T) {
	a := newCrowdedCluster(t)
	a.Put(t, "deployments/shop/other", `{"spec": {"replicas": 2}}`)
	a.service.pods["c"] = &fakeReplica{node: "n1", ready: true, created: beforeDrain}
	require.True(t, a.spread(t, false))
	a.service.pods["d"] = &fakeReplica{node: "n1", ready: true, created: time.Now().Format(time.RFC3339)}
	require.False(t, a.spread(t, false))
	require.Equal(t, []string{"withdraw b", "evict b"}, a.service.log)
}

func TestSpread_MovesCoreDNSToNewNodeOutsideWindow(t *testing.T) {
	a := newCrowdedCluster(t)
	a.Put(t, "nodes/n2", readyNode(afterDrain, "", ""))
	require.False(t, a.spread(t, true))
	a.Put(t, coreDNSKey, coreDNSDeployment(2, "2", "{}"))
	require.True(t, a.spread(t, true))
}

func TestSpread_LeavesOtherDeploymentsAlone(t *testing.T) {
	put := func(key, object string) func(*addonCluster) { return func(a *addonCluster) { a.Put(t, key, object) } }
	for name, change := range map[string]func(*addonCluster){
		"already spread": func(a *addonCluster) { a.service.pods["a"].node = "n3" },
		"not ready":      func(a *addonCluster) { a.service.pods["a"].ready = false },
		"closed budget":  func(a *addonCluster) { a.service.protected = true },
		"claim": func(a *addonCluster) {
			a.service.pods["b"].volumes = []any{map[string]any{"persistentVolumeClaim": nil}}
		},
		"opted out":        put(webKey, `{"metadata": {"annotations": {"muster/rollout-check": "false"}}, "spec": {"replicas": 2}}`),
		"pinned":           put(webKey, `{"spec": {"replicas": 2, "template": {"spec": {"nodeSelector": {"gpu": "yes"}}}}}`),
		"no node was away": put("nodes/n2", readyNode(beforeDrain, beforeDrain, "")),
		"wrong clock":      put("nodes/n2", readyNode("2999-01-01T00:00:00Z", "2999-01-01T00:00:00Z", "")),
		"cordoned": put("nodes/n2",
			readyNode(afterDrain, afterDrain, `{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}`)),
	} {
		a := newCrowdedCluster(t)
		change(a)
		require.False(t, a.spread(t, false), name)
		require.Empty(t, a.service.log, name)
	}
}
