package site

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Without Kubernetes, a site still has roles, addresses, DNS and the mesh.
func TestSite_IsReadyWithoutKubernetes(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.DNS = true, true
	s := startSite(t, 2, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	s.requireOneSite(2)
	assignments := s.assignments()
	for name := range assignments {
		for _, other := range assignments {
			s.run(name, "ping", "-c", "1", "-w", "10", other.Address)
		}
		require.NoDirExists(t, filepath.Join(s.NodeDir(name), "var-lib-rancher", "k3s"))
	}
	master, worker := s.byRole()["master"][0], s.byRole()["worker"][0]
	s.run(master, "muster", "site", "dns", "set", "foo.bar", "2.2.2.2")
	s.waitDNSRecords(assignments)
	s.requireExit(4, worker, "muster", "kubeconfig")
	s.requireExit(4, worker, "muster", "site", "dns", "set", "bar.foo", "2.2.2.3")
}

// The mesh exists, and Kubernetes stays on the LAN.
func TestSite_KubernetesUsesLANWhenVPNUseIsOff(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.VPN = map[string]any{"create": true, "use": false}
	s := startSite(t, 2, config, withRealPods)
	s.waitReady(readyTimeout)
	s.requireKubernetesOnLAN()
	assignments := s.assignments()
	s.run("n1", "ping", "-c", "1", "-w", "10", assignments["n2"].Address)
	s.waitPodConnectivity()
}

func TestSite_FormsWithoutVPN(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.VPN = map[string]any{"create": false}
	s := startSite(t, 2, config, withRealPods)
	s.waitReady(readyTimeout)
	s.requireKubernetesOnLAN()
	for _, name := range []string{"n1", "n2"} {
		require.NotContains(t, s.run(name, "ip", "link"), "muster0")
	}
}

func (s *testSite) requireKubernetesOnLAN() {
	s.t.Helper()
	kube := s.waitKubeReady(readyTimeout)
	for name, row := range s.rows() {
		require.Equal(s.t, row.Underlay, kube[row.Hostname].InternalIP, "Kubernetes's address of %s", name)
		require.Equal(s.t, row.Underlay, s.k3sConfig(name)["node-ip"], "%s", name)
		if row.Role.IsMaster() {
			require.Contains(s.t, s.run(name, "muster", "kubeconfig"), "https://"+row.Underlay+":")
		}
	}
	s.requireOneSite(len(kube))
}
