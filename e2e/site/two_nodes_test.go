package site

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/lab"
)

// Two machines with the same configuration form a working site and survive a power cut. The same site then covers agent
// restarts, a configuration change and a joining node, because forming a site takes longer than all those checks.
func TestTwoNodes_BecomeMasterAndWorker(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.DNS = true
	config.KubeVIP = map[string]any{"eip": labVIP}
	config.K3s = map[string]any{
		"args": []string{"--node-label=edge.test/color=blue"}, "env": map[string]string{"EDGE_TEST": "one"},
		"embedded_registry": true,
	}
	s := startSite(t, 2, config, withRealPods)
	s.waitReady(readyTimeout)
	s.checkBasics(config)
	s.checkAgentRestarts()
	s.checkConfigChange(config)
	s.checkJoin()
}

const masterLabel = "node-role.kubernetes.io/control-plane"

func (s *testSite) checkBasics(config cloudConfig) {
	t := s.t
	before := s.assignments()
	roles := s.byRole()
	require.Len(t, roles["master"], 1)
	require.Len(t, roles["worker"], 1)
	master, worker := roles["master"][0], roles["worker"][0]
	require.ElementsMatch(t, []string{"10.187.0.1", "10.187.0.2"}, []string{before[master].Address, before[worker].Address})

	kube := s.waitKubeReady(readyTimeout)
	for name, node := range before {
		require.Equal(t, node.Address, kube[node.Hostname].InternalIP, "Kubernetes's address of %s", name)
		require.Regexp(t, `^muster-[12]$`, node.Hostname)
	}
	s.eventually(shortTimeout, "K3s labels the master, a moment after it is Ready", func() (err error) {
		if kube, err = s.kubeNodes(); err == nil && kube[before[master].Hostname].Labels[masterLabel] == "" {
			err = errors.New("not yet")
		}
		return err
	})
	require.NotContains(t, kube[before[worker].Hostname].Labels, masterLabel)
	for _, node := range kube {
		for key := range node.Labels {
			require.True(t, flags.IsAutomaticLabel(key) || key == "edge.test/color", "upstream.NodeLabels lacks %s", key)
		}
	}

	s.run(master, "muster", "site", "dns", "set", "foo.bar", "2.2.2.2")
	s.waitDNSRecords(before)
	s.run(master, "ping", "-c", "1", "-w", "10", before[worker].Address)
	s.run(worker, "ping", "-c", "1", "-w", "10", before[master].Address)
	// Scrape over the mesh, as a Prometheus pod would.
	metrics := s.run(worker, "curl", "-sf", "http://"+before[master].Address+":4848/metrics")
	require.Contains(t, metrics, "\nmuster_coordinator ")

	s.run(master, "/bin/sh", "-c",
		"muster kubeconfig > /tmp/kubeconfig && kubectl --kubeconfig /tmp/kubeconfig get nodes")
	require.Contains(t, s.requireExit(4, worker, "muster", "kubeconfig"), before[master].Hostname)
	for name := range before {
		require.Equal(t, 2, s.policy(name).MinimumNodes)
		require.Equal(t, "600\n", s.run(name, "stat", "-c", "%a", "/run/muster/muster.sock"))
		// Kubernetes is probed continuously, and one probe may be slow.
		s.eventually(shortTimeout, name+" reports no problems", func() error {
			metrics := s.run(name, "curl", "-sf", "--unix-socket", "/run/muster/muster.sock", "http://muster/metrics")
			if !strings.Contains(metrics, "\nmuster_ready 1\n") || !strings.Contains(
				metrics, "\nmuster_members{status=\"alive\"} 2\n",
			) {
				return fmt.Errorf("its metrics are\n%s", metrics)
			}
			return s.checkNoConditions(name)
		})
	}
	s.requireNoSecrets(s.secrets(config, master))
	s.requireJSONOutput(master)

	require.NoError(t, s.Restart(t.Context()))
	s.waitReady(readyTimeout)
	require.Equal(t, before, s.assignments())
	s.waitKubeReady(readyTimeout)
	s.waitDNSRecords(before)
	s.requireNoSecrets(s.secrets(config, master))
}

// requireJSONOutput asserts that the commands which scripts use print what the API returns. All other scenarios poll
// the API directly.
func (s *testSite) requireJSONOutput(master string) {
	s.t.Helper()
	s.run(master, "muster", "snapshot", "create")
	requireSameOutput(s, master, "status", api.GetStatus, nil, func(v api.Status) any { return []any{v.ID, v.Site, v.Role} })
	requireSameOutput(s, master, "nodes", api.GetNodes, nil, func(v []api.Node) any { return len(v) })
	requireSameOutput(s, master, "site ledger role/", api.GetLedger, "role/", func(v []api.Entry) any { return v })
	requireSameOutput(s, master, "rollout status", api.GetRollout, nil, func(v api.Rollout) any { return v })
	requireSameOutput(s, master, "config status", api.GetConfig, nil, func(v api.Configuration) any { return v })
	requireSameOutput(s, master, "snapshot list", api.GetSnapshots, nil, func(v []api.Snapshot) any { return v })
}

// requireSameOutput compares a command's JSON output with an endpoint's response. stable selects the parts that do not
// change with every request.
func requireSameOutput[Req, Resp any](
	s *testSite, node, command string, endpoint api.Endpoint[Req, Resp], request Req, stable func(Resp) any,
) {
	s.t.Helper()
	s.eventually(shortTimeout, "`muster "+command+"` prints the API's response", func() error {
		var printed Resp
		require.NoError(s.t, s.runJSON(node, &printed, strings.Fields("muster "+command+" -o json")...))
		response, err := lab.Call(s.t.Context(), s.Lab, node, endpoint, request)
		if err == nil && !reflect.DeepEqual(stable(printed), stable(response)) {
			err = fmt.Errorf("it prints %+v, and the response is %+v", printed, response)
		}
		return err
	})
}

// waitDNSRecords waits until every node's system resolver resolves foo.bar and all node names.
func (s *testSite) waitDNSRecords(nodes map[string]assignment) {
	s.t.Helper()
	want := map[string]string{"foo.bar": "2.2.2.2"}
	for _, node := range nodes {
		want[node.Hostname] = node.Address
		want[node.Hostname+".kairos.muster"] = node.Address
	}
	for on := range nodes {
		for name, address := range want {
			s.eventually(shortTimeout, fmt.Sprintf("%s resolves to %s on %s", name, address, on), func() error {
				out, err := s.Exec(s.t.Context(), on, "getent", "ahostsv4", name)
				if err != nil {
					return err
				}
				if !slices.Contains(strings.Fields(out), address) {
					return fmt.Errorf("got %q", out)
				}
				return nil
			})
		}
	}
}
