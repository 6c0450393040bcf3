package site

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// K3s sets taints only at registration and never removes a label (rke2#7152).
func TestLongNodeMetadata_FollowsConfigurationAndPolicy(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	setArgs := func(args ...string) {
		config.K3s = map[string]any{"args": args}
		config.Extra = map[string]any{"k3s-agent": map[string]any{"args": args}}
	}
	setArgs("--node-label=zone=hall", "--node-taint=first:PreferNoSchedule")
	s := startSite(t, 2, config)
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	master, worker := s.byRole()["master"][0], s.byRole()["worker"][0]
	// Muster removes only the taints that it has recorded, which it does a few seconds after a Node is first Ready.
	s.waitOutput(shortTimeout, "first:PreferNoSchedule first:PreferNoSchedule", master,
		"k3s", "kubectl", "get", "nodes", "-o", "jsonpath={.items[*].metadata.annotations.muster/taints}")
	pids := []int{s.k3sPID(master), s.k3sPID(worker)}
	_, err := s.kubectl("taint", "nodes", "--all", "manual:PreferNoSchedule")
	require.NoError(t, err)
	requireNodes := func(want ...string) {
		t.Helper()
		for _, name := range s.names() {
			out, err := s.kubectl("get", "node", s.rows()[name].Hostname, "-o",
				"jsonpath={.metadata.labels.zone} {.metadata.labels.camera} {.spec.taints[*].key}")
			require.NoError(t, err)
			require.ElementsMatch(t, want, strings.Fields(out), name)
		}
	}

	setArgs("--node-label=camera=yes", "--node-taint=second=1:PreferNoSchedule")
	out, err := s.applyConfig(master, config.yaml(t))
	require.NoError(t, err, out)
	requireNodes("yes", "manual", "second")
	s.run(master, "muster", "config", "undo", "--yes")
	requireNodes("hall", "manual", "first")
	require.Equal(t, pids, []int{s.k3sPID(master), s.k3sPID(worker)}, "K3s kept running")

	// The command returns only when K3s has restarted with the virtual IP in its certificate.
	out, err = s.applyConfig(master, []byte(s.editedConfig(master, map[string]any{"kubevip.eip": labVIP})))
	require.NoError(t, err, out)
	s.run(worker, "curl", "-sS", "--max-time", "10", "--cacert", "/var/lib/rancher/k3s/agent/server-ca.crt",
		"https://"+labVIP+":6443/readyz")
}
