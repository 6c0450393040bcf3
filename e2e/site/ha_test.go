package site

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// haConfig configures three masters. As in Kairos, master_nodes excludes the first.
func haConfig(t testing.TB, minimumNodes int) cloudConfig {
	t.Helper()
	config := newConfig(t)
	config.Masters, config.MinimumNodes = 2, minimumNodes
	return config
}

func TestLongHA_FormsFromFourSimultaneousNodes(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, haConfig(t, 4), withRealPods)
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	s.requireHA(4)
	s.requireOneCluster()
	s.waitPodConnectivity()

	// After a restart, the first master is an ordinary server.
	before := s.assignments()
	first := s.byRole()["master/clusterinit"][0]
	require.NoError(t, s.Restart(t.Context(), first))
	s.waitReady(readyTimeout, first)
	s.waitKubeReady(readyTimeout)
	require.Equal(t, before, s.assignments())
	s.requireOneCluster()
	s.waitJoinServer(first)
}

// Role assignment does not depend on Kubernetes, so this test runs without K3s. e2e/sim covers more boot orders.
func TestHA_AssignsRolesToFourSequentialNodes(t *testing.T) {
	t.Parallel()
	config := haConfig(t, 3)
	config.NoK3s = true
	s := startSite(t, 4, config, withSequentialStart)
	s.waitReady(formTimeout)
	s.requireHA(4)
}

// Two machines cannot provide three masters. No site forms, and each reports what is missing until a third appears.
func TestLongHA_WaitsForEnoughNodes(t *testing.T) {
	t.Parallel()
	config := haConfig(t, 0)
	s := startSite(t, 2, config, withK3sServers(3))
	for _, name := range []string{"n1", "n2"} {
		tooFew := s.waitCondition(shortTimeout, name, condition.TooFewNodes, "Start 1 more")
		require.Equal(t, "3", tooFew.Args["masters"])
		t.Logf("%s: %s", name, tooFew)
	}
	for name, row := range s.rows() {
		require.Empty(t, row.Role, "role of %s", name)
		require.Empty(t, row.Address, "address of %s", name)
		status, err := s.status(name)
		require.NoError(t, err)
		require.Empty(t, status.Site, "site of %s", name)
		require.NotEmpty(t, status.Conditions.Blocking())
		require.NoDirExists(t, filepath.Join(s.NodeDir(name), "var-lib-rancher", "k3s", "server"))
	}

	_, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	s.requireHA(3)
	s.requireOneCluster()
}

// requireHA asserts that the nodes form one site with one init master, two HA masters, workers otherwise, and unique
// addresses.
func (s *testSite) requireHA(nodes int) {
	s.t.Helper()
	roles := s.byRole()
	require.Len(s.t, roles["master/clusterinit"], 1, "%v", roles)
	require.Len(s.t, roles["master/ha"], 2, "%v", roles)
	require.Len(s.t, roles["worker"], nodes-3, "%v", roles)
	s.requireOneSite(nodes)
}

// requireOneCluster asserts that the masters form one etcd cluster, and that no node's K3s configuration could
// bootstrap another. With the fake K3s, this verifies only the rendered configuration.
func (s *testSite) requireOneCluster() {
	s.t.Helper()
	masters := s.masters()
	s.eventually(shortTimeout, "three members in etcd", func() error {
		members, err := s.etcdMembers(masters[0])
		if err == nil && len(members) != len(masters) {
			err = fmt.Errorf("members: %q", members)
		}
		return err
	})
	var tokens []string
	rows := s.rows()
	for _, name := range masters {
		tokens = append(tokens, s.k3sConfig(name)["agent-token"].(string))
	}
	agentToken := slices.Compact(tokens)
	require.Len(s.t, agentToken, 1, "masters disagree about the agent token")
	for name, row := range rows {
		config := s.k3sConfig(name)
		require.NotContains(s.t, config, "cluster-init", "%s", name)
		if row.Role != "master/clusterinit" || config["server"] != nil {
			s.waitJoinServer(name)
		}
		require.NotEqual(s.t, "https://"+row.Address+":6443", config["server"], "%s would join itself", name)
		token := config["token"].(string)
		if row.Role == "worker" {
			require.NotContains(s.t, config, "agent-token", "%s", name)
		}
		require.Equal(s.t, row.Role == "worker", strings.HasSuffix(token, agentToken[0]), "which token %s has", name)
	}
}

// waitJoinServer waits until a node's K3s configuration names another master as its server. It names none while no
// other master is reachable.
func (s *testSite) waitJoinServer(name string) {
	s.t.Helper()
	var servers []string
	rows := s.rows()
	for _, master := range s.masters() {
		if master != name {
			servers = append(servers, "https://"+rows[master].Address+":6443")
		}
	}
	s.eventually(shortTimeout, name+" names a server to join", func() error {
		if server, _ := s.k3sConfig(name)["server"].(string); !slices.Contains(servers, server) {
			return fmt.Errorf("it names %q", server)
		}
		return nil
	})
}

// postEtcd posts a request to the HTTP API of a master's etcd. Newer K3s versions serve HTTP on a separate port from
// gRPC.
func (s *testSite) postEtcd(master, path, request string) (string, error) {
	const ask = `cd /var/lib/rancher/k3s/server/tls/etcd && for port in 2379 2382; do
curl -sf --cacert server-ca.crt --cert client.crt --key client.key -d "$1" "https://127.0.0.1:$port/v3/$0" && exit; done; exit 1`
	return s.Exec(s.t.Context(), master, "/bin/sh", "-c", ask, path, request)
}

// etcdMembers returns the member IDs of a master's etcd, by name.
func (s *testSite) etcdMembers(master string) (map[string]string, error) {
	out, err := s.postEtcd(master, "cluster/member/list", "{}")
	if err != nil {
		return nil, err
	}
	var list struct {
		Members []struct{ ID, Name string }
	}
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		return nil, err
	}
	ids := map[string]string{}
	for _, m := range list.Members {
		ids[m.Name] = m.ID
	}
	return ids, nil
}
