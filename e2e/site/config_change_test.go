package site

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// checkConfigChange checks that cloud-config edits apply at the agent's next start, restarting K3s only if its
// configuration changed. A change to the site's policy is reported as drift and not applied. It also checks that the
// API server is reachable at the VIP.
func (s *testSite) checkConfigChange(config cloudConfig) {
	t := s.t
	kube := s.waitKubeReady(readyTimeout)
	master, worker := s.byRole()["master"][0], s.byRole()["worker"][0]
	node := s.rows()[master].Hostname
	require.Equal(t, "blue", kube[node].Labels["edge.test/color"])
	s.requireAPIAtVIP(master, worker)
	require.Equal(t, true, s.k3sConfig(master)["embedded-registry"], "rendered only")
	require.NotContains(t, s.k3sConfig(worker), "embedded-registry")

	before := s.k3sPID(master)
	config.K3s["args"] = []string{"--node-label=edge.test/color=green"}
	config.K3s["env"] = map[string]string{"EDGE_TEST": "two"}
	config.Masters = 2 // applies only at bootstrap
	require.NoError(t, s.Configure(t.Context(), master, config.yaml(t)))
	s.restartAgent(master)
	s.eventually(readyTimeout, "K3s runs with the new arguments", func() error { return s.checkNodeArg(node, "green") })
	s.waitReady(readyTimeout, master)
	require.NotEqual(t, before, s.k3sPID(master))
	// A real K3s erases its environment in /proc when it sets its process title, but containerd inherits it.
	s.waitOutput(shortTimeout, "/proc/", master, "/bin/sh", "-c", "grep -lsxz EDGE_TEST=two /proc/[0-9]*/environ; true")
	s.waitCondition(shortTimeout, master, condition.PolicyDrift, "ha.master_nodes is 2 instead of 0")
	require.Equal(t, []string{master}, s.masters(), "the policy stays the site's")

	// A worker reboots with a new hostname. The site and Kubernetes follow it.
	config.Masters, config.K3s, config.Hostname = 0, nil, "renamed"
	text := string(config.yaml(t)) + "k3s-agent:\n  args: [\"--node-label=edge.test/color=red\"]\n"
	require.NoError(t, s.Configure(t.Context(), worker, []byte(text)))
	require.NoError(t, s.Restart(t.Context(), worker))
	s.waitReady(readyTimeout, worker)
	s.eventually(readyTimeout, "the worker's K3s runs with its arguments", func() error {
		return s.checkNodeArg(s.rows()[worker].Hostname, "red")
	})
	s.eventually(readyTimeout, "the worker is renamed", func() error { return s.checkNodeArg("renamed", "red") })

	// Validation rejects a reserved argument before K3s could start with it.
	refused := strings.Replace(text, "--node-label=edge.test/color=red", "--server=https://10.9.9.9:6443", 1)
	require.NoError(t, s.Run(t.Context(), worker,
		lab.Command{Args: []string{"/bin/sh", "-c", "cat > /tmp/refused.yaml"}, Stdin: strings.NewReader(refused)}))
	require.Contains(t, s.requireExit(2, worker, "muster", "config", "validate", "/tmp/refused.yaml"),
		"--server is reserved and must be removed: Muster chooses the server that a node joins")
}

// Each master is configured with a different number of masters. The site keeps the number it was bootstrapped with,
// whichever master is the coordinator.
func TestLongPolicy_IsIndependentOfCoordinator(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters, config.MinimumNodes, config.NoK3s = 2, 5, true
	s := startSite(t, 5, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	before, masters := s.assignments(), s.masters()
	require.Len(t, masters, 3)
	for i, name := range masters {
		config.Masters = 2 * i // one, three and five in total
		require.NoError(t, s.Configure(t.Context(), name, config.yaml(t)))
		s.restartAgent(name)
	}
	s.waitReady(formTimeout)
	s.waitCondition(shortTimeout, masters[2], condition.PolicyDrift, "ha.master_nodes is 4 instead of 2")

	for i := range 3 { // each iteration forces a new coordinator
		leader := s.coordinator()
		require.NoError(t, s.Kill(t.Context(), leader))
		s.requireCommitAmong(s.others(leader), s.coordinator(), fmt.Sprint("office", i))
		require.NoError(t, s.Start(t.Context(), leader))
		s.waitReady(formTimeout)
		require.Equal(t, before, s.assignments(), "%s was the coordinator", leader)
	}
}

func (s *testSite) restartAgent(name string) {
	s.t.Helper()
	require.NoError(s.t, s.KillAgent(s.t.Context(), name, unix.SIGKILL))
	require.NoError(s.t, s.Start(s.t.Context(), name))
}

// k3sPID returns K3s's PID in the node's PID namespace.
func (s *testSite) k3sPID(name string) int {
	s.t.Helper()
	var pid int
	require.NoError(s.t, s.runJSON(name, &pid, "/bin/sh", "-c", "cat /run/k3s*.pid"))
	return pid
}

// checkNodeArg checks that a Node's node-args annotation contains part.
func (s *testSite) checkNodeArg(node, part string) error {
	args, err := s.kubectl("get", "node", node, "-o", `jsonpath={.metadata.annotations.k3s\.io/node-args}`)
	if err == nil && !strings.Contains(args, part) {
		err = fmt.Errorf("node-args: %s", args)
	}
	return err
}
