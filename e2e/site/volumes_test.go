package site

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// statefulSetWithVolumes has one pod with two local volumes. It prefers the node %s.
const statefulSetWithVolumes = `
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {workload: db}}
  template:
    metadata: {labels: {workload: db}}
    spec:
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 100, preference: {matchFields: [{key: metadata.name, operator: In, values: [%s]}]}}
      containers:
      - name: main
        image: "muster.test/pod:1"
        args: [serve]
        volumeMounts: [{name: data, mountPath: /data}, {name: wal, mountPath: /wal}]
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
  - {metadata: {name: wal}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
`

// A worker is lost with a database's volumes. An admin gives them up, and the master loses power before it has deleted
// them.
func TestLongVolumes_StatefulSetStartsOverAfterConfirmedRemoval(t *testing.T) {
	t.Parallel()
	const data, wal = "default/data-db-0", "default/wal-db-0"
	config := newConfig(t)
	config.MinimumNodes, config.K3s = 2, map[string]any{"args": []string{"--disable=traefik", "--disable=servicelb"}}
	s := startSite(t, 2, config, withAddons(t))
	s.waitReady(readyTimeout)
	survivor, lost := s.masters()[0], s.byRole()["worker"][0]
	survivorHost, lostHost := s.rows()[survivor].Hostname, s.rows()[lost].Hostname
	waitRunningOn := func(hostname string) {
		s.waitWorkloads("db runs on "+hostname, func(pods map[string]workloadPod) bool {
			return pods["db"].Ready && pods["db"].Node == hostname
		})
	}
	volumes := func() (names []string) {
		var list corev1.PersistentVolumeList
		require.NoError(t, s.kubeGet("/api/v1/persistentvolumes", &list))
		for _, v := range list.Items {
			names = append(names, v.Name)
		}
		return names
	}
	requireNamesVolumes := func(code int, node string, args ...string) {
		t.Helper()
		var out string
		if args = append([]string{"muster"}, args...); code == api.ExitOK {
			out = s.run(node, args...)
		} else {
			out = s.requireExit(code, node, args...)
		}
		t.Logf("%v:\n%s", args, out)
		require.Contains(t, out, data)
		require.Contains(t, out, wal)
	}
	s.waitUntainted(lostHost)
	require.NoError(t, s.apply(fmt.Sprintf(statefulSetWithVolumes, lostHost)))
	waitRunningOn(lostHost)
	before := volumes()
	requireNamesVolumes(api.ExitOK, lost, "node", "leave", "--dry-run")
	requireNamesVolumes(api.ExitRefused, lost, "node", "leave", "--yes")

	s.cutPower(lost)
	s.waitCondition(readyTimeout, survivor, condition.VolumesUnavailable, data, wal)
	s.waitCondition(readyTimeout, survivor, condition.WorkloadsFailedOver)
	requireNamesVolumes(api.ExitOK, survivor, "node", "out-of-service", lostHost, "--yes")
	s.waitWorkloads("db has left its node", func(pods map[string]workloadPod) bool { return pods["db"].Node == "" })
	t.Log(s.waitWhy(shortTimeout, survivor, data))

	requireNamesVolumes(api.ExitOK, survivor, "node", "remove", lostHost, "--dry-run")
	requireNamesVolumes(api.ExitRefused, survivor, "node", "remove", lostHost, "--yes")
	requireNamesVolumes(api.ExitRefused, survivor, "node", "remove", lostHost, "--yes", "--lose-volumes", data)
	s.run(survivor, "muster", "node", "remove", lostHost, "--yes", "--lose-volumes", data+","+wal, "--timeout", "0")
	require.NoError(t, s.Restart(t.Context(), survivor))

	waitRunningOn(survivorHost)
	s.waitNoCondition(shortTimeout, survivor, condition.VolumesDeleting)
	s.waitNoCondition(shortTimeout, survivor, condition.VolumesLost)
	after := volumes()
	require.Len(t, after, 2)
	require.False(t, slices.ContainsFunc(before, func(name string) bool { return slices.Contains(after, name) }))
	t.Log(s.run(survivor, "muster", "logs", "events"))
	t.Log(s.run(survivor, "muster", "node", "remove", lostHost, "--yes"))
}
