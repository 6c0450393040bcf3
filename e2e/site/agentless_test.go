package site

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/lab"
)

// agentDowntime is longer than an agent upgrade or a restart by systemd.
const agentDowntime = 30 * time.Second

// Mesh traffic keeps flowing while the agent is down. Only relayed traffic passes through an agent.
func TestMesh_ConnectionSurvivesWithoutAgents(t *testing.T) {
	t.Parallel()
	s, session := startEchoSite(t, 2, "n1", "n2")
	link := s.run("n1", "cat", "/sys/class/net/muster0/ifindex")
	for _, name := range s.names() {
		require.NoError(t, s.KillAgent(t.Context(), name, unix.SIGKILL))
	}
	for end := time.Now().Add(agentDowntime); time.Now().Before(end); {
		s.waitEcho(session)
	}
	require.NoError(t, s.Start(t.Context()))
	s.waitReady(shortTimeout)
	s.waitPaths("n1", "n2", "direct")
	s.waitEcho(session)

	s.run("n1", "/bin/sh", "-c", "kill -9 $(grep -l 'vpn-devic[e]' /proc/[0-9]*/cmdline | cut -d/ -f3)")
	died := time.Now()
	s.waitEcho(session)
	t.Logf("the connection goes on %s after the death of WireGuard's process",
		time.Since(died).Round(100*time.Millisecond))
	require.Equal(t, link, s.run("n1", "cat", "/sys/class/net/muster0/ifindex"), "flannel ends without its interface")
}

func TestMesh_RelayedConnectionResumesAfterAgentRestart(t *testing.T) {
	t.Parallel()
	s := startNATSite(t, 3, map[string]lab.NAT{"n2": lab.NATSymmetric, "n3": lab.NATSymmetric})
	s.waitPaths("n2", "n3", "relay")
	session := s.startEcho("n2", "n3")
	s.waitEcho(session)
	peer := s.assignments()["n3"].Address
	for range 3 {
		require.NoError(t, s.KillAgent(t.Context(), "n2", unix.SIGKILL))
		require.NoError(t, s.Start(t.Context(), "n2"))
		started := time.Now()
		s.run("n2", "ping", "-c", "1", "-i", "0.2", "-w", "60", peer)
		t.Logf("packets pass %s after the agent's start", time.Since(started).Round(100*time.Millisecond))
		s.waitEcho(session)
	}
}

func TestMesh_InterfaceIsRemovedWhenUnused(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	s := startSite(t, 2, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	gone := func(name string) {
		t.Helper()
		s.eventually(shortTimeout, "no interface and no process of it on "+name, func() error {
			left := s.run(name, "/bin/sh", "-c",
				"ip -o link show | grep muster0; grep -l 'vpn-devic[e]' /proc/[0-9]*/cmdline; true")
			if left != "" {
				return errors.New(left)
			}
			return nil
		})
	}
	worker, master := s.byRole()["worker"][0], s.byRole()["master"][0]
	s.run(worker, "muster", "node", "leave", "--yes")
	gone(worker)

	config.VPN = map[string]any{"create": false}
	require.NoError(t, s.Configure(t.Context(), master, config.yaml(t)))
	s.restartAgent(master)
	gone(master)
}
