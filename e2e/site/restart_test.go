package site

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
)

// freezeDuration is long enough to depose a coordinator, but too short for gossip to declare it dead.
const freezeDuration = 5 * time.Second

// freezeCoordinator briefly stops the coordinator's agent, and checks that the site is unchanged and can commit
// afterwards.
func (s *testSite) freezeCoordinator(before siteState) {
	s.t.Helper()
	victim := s.coordinator()
	k3s := s.k3sProcesses(s.rows()[victim])
	require.NoError(s.t, s.KillAgent(s.t.Context(), victim, unix.SIGSTOP))
	hold(s.t, freezeDuration)
	require.NoError(s.t, s.KillAgent(s.t.Context(), victim, unix.SIGCONT))
	s.requireCommit(victim, "thawed")
	require.Equal(s.t, before, s.waitConverged(readyTimeout, 3, true))
	require.Equal(s.t, k3s, s.k3sProcesses(s.rows()[victim]))
}

// The DHCP server has lost its leases too, and two masters swap addresses, so their cached addresses point to the wrong
// node.
func TestBlackout_SiteRecoversUnchanged(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, fourNodeHAConfig(t), withRealPods)
	before := s.waitConverged(readyTimeout, 3, true)
	init := s.nodeWith(before.Epoch.Init)
	members := s.etcdMemberIDs(init)
	worker := s.byRole()["worker"][0]
	ha := s.byRole()["master/ha"]
	first := ha[0]
	previous, err := s.NodeAddr(init)
	require.NoError(t, err)

	require.NoError(t, s.Kill(t.Context())) // all at once
	require.NoError(t, s.SwapAddrs(t.Context(), init, first))
	require.NoError(t, s.Start(t.Context(), worker))
	require.NoError(t, s.Start(t.Context(), first))
	require.Contains(t, s.run(first, "ip", "-o", "address", "show", "eth0"), previous.String()+"/")

	// Without quorum, a node restores its role and address from disk and reports the missing masters.
	s.waitCondition(shortTimeout, first, condition.QuorumLost,
		before.Assignments[init].Hostname, before.Assignments[ha[1]].Hostname)
	s.eventually(shortTimeout, "the mesh address is back", func() error {
		out, err := s.Exec(t.Context(), first, "ip", "-o", "addr", "show", "muster0")
		if err == nil && !strings.Contains(out, before.Assignments[first].Address+"/") {
			err = errors.New(out)
		}
		return err
	})
	status, err := s.status(first)
	require.NoError(t, err)
	require.EqualValues(t, before.Assignments[first].Role, status.Role)
	require.Equal(t, before.Site, status.Site)
	require.False(t, status.Quorum)
	s.eventually(shortTimeout, "it asked for a bounded time and goes on alone", func() error {
		if log := s.agentLog(first); !strings.Contains(log, "timed out confirming this node's role") {
			return errors.New("not yet")
		}
		return nil
	})

	require.NoError(t, s.Start(t.Context(), ha[1]))
	require.NoError(t, s.Start(t.Context(), init))
	require.Equal(t, before, s.waitConverged(readyTimeout, 3, true))
	require.Equal(t, members, s.etcdMemberIDs(init))
	s.waitKubeReady(readyTimeout)
	s.requireCommit(init, "resumed")
	s.waitPodConnectivity()
}

// checkAgentRestarts stops one agent as in a crash and the other as in an upgrade. K3s must be unaffected.
func (s *testSite) checkAgentRestarts() {
	t, before := s.t, s.assignments()
	signals := []unix.Signal{unix.SIGKILL, unix.SIGTERM}
	for i, name := range s.names() {
		row := s.rows()[name]
		k3s := s.k3sProcesses(row)
		require.Len(t, k3s, 1, "%s before", name)
		require.NoError(t, s.KillAgent(t.Context(), name, signals[i%len(signals)]))
		s.eventually(shortTimeout, "the agent of "+name+" ends", func() error {
			if s.rows()[name].AgentPID != 0 {
				return errors.New("it runs")
			}
			return nil
		})
		require.Equal(t, k3s, s.k3sProcesses(row), "%s without its agent", name)
		require.NoError(t, s.Start(t.Context(), name))
		s.waitReady(shortTimeout, name)
		require.Equal(t, k3s, s.k3sProcesses(row), "%s after", name)
	}
	s.waitReady(shortTimeout)
	s.waitKubeReady(shortTimeout)
	require.Equal(t, before, s.assignments())
}

// The blackout also took out the router, so the machines get neither addresses nor routes.
func TestLongBlackout_SiteRecoversWithoutRouter(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, haConfig(t, 3), withRealPods)
	before := s.waitConverged(readyTimeout, 3, true)
	one := s.nodeWith(before.Epoch.Init)
	previous, err := s.NodeAddr(one)
	require.NoError(t, err)

	require.NoError(t, s.Kill(t.Context()))
	require.NoError(t, s.StopDHCP(t.Context(), true))
	require.NoError(t, s.Start(t.Context()))
	require.NotContains(t, s.run(one, "ip", "-4", "-o", "address", "show", "eth0"), previous.String())
	s.waitCondition(readyTimeout, one, condition.DHCPPending, "eth0")
	s.waitCondition(readyTimeout, one, condition.DHCPFallbackActive, previous.String())
	require.Equal(t, before, s.waitConverged(readyTimeout, 3, true))
	s.requireCommit(one, "alone")
	require.Contains(t, s.run(one, "ip", "route", "get", "10.43.0.1"), "dev muster0",
		"services are reached without a router")

	// A new router assigns a different address.
	s.run(one, "ip", "address", "add", "172.30.255.77/16", "dev", "eth0", "valid_lft", "3600", "preferred_lft", "3600")
	s.eventually(shortTimeout, "the former address goes", func() error {
		if shown := s.run(one, "ip", "-4", "-o", "address", "show", "eth0"); strings.Contains(shown, previous.String()+"/") {
			return errors.New(shown)
		}
		return nil
	})
}
