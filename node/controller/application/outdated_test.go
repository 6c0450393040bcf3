package application

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/workloads"
)

func TestTrial_DoesNotPassWithAPodThatMissedTheChange(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.outdated = []string{"db9"}
		charts := shop("9", "8", "8")
		r.begin("v9", charts...)
		r.requireInstalled("v8")
		require.Contains(t, r.state().Reason.String(), "replace: true")
		require.NotEmpty(t, cluster.outdated)

		charts[0].Replace = true
		r.begin("v10", charts...)
		r.requireInstalled("v10")
		require.Empty(t, cluster.outdated)
	})
}

func TestRequireRestarts_DeletesOnePodOfAnOperatorAtATime(t *testing.T) {
	a, b := workloads.Pod{UID: "a"}, workloads.Pod{UID: "b"}
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.outdated = []string{"a", "b"}
		remainingAfter := func(pods ...workloads.Pod) []string {
			objects := []workloads.Object{{Kind: "Cluster", OwnedPods: pods}, {Kind: "Pod", Pods: pods[:1]}}
			require.NoError(t, r.controller.requireRestarts(t.Context(), observation{charts: []chartState{{objects: objects}}}))
			require.NotEmpty(t, objects[0].NotReady)
			return cluster.outdated
		}
		for _, pods := range [][]workloads.Pod{{a, b}, {a, {Terminating: true}}, {a}, {a, {NotReady: "it is starting"}}} {
			require.Equal(t, []string{"a"}, remainingAfter(pods...))
		}
		require.Empty(t, remainingAfter(a, workloads.Pod{UID: "new"}))
	})
}
