package site

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
)

// Under this policy, n8 gets in only as a founder, because it is behind NAT. n7 is no founder, and proves its link.
func TestLongJoinApproval_AdmitsCrowdAtFirstBoot(t *testing.T) {
	t.Parallel()
	const nodes, remote = 8, "n8"
	config := newConfig(t)
	config.Join, config.NoK3s, config.MinimumNodes = "approval", true, nodes-1
	config.Bootstrap = []string{"/dns4/n1.lab/udp/4847/quic-v1"}
	worker, latecomer := config, config
	worker.Role, latecomer.JoinOnly = "worker", true
	s := startSite(t, nodes, config, withoutK3sBinary, withNodeConfig(t, remote, worker),
		withNodeConfig(t, "n7", latecomer), func(o *siteOptions) { o.NAT = map[string]lab.NAT{remote: lab.NATSymmetric} })
	s.waitReady(natTimeout)
	s.requireOneSite(nodes)
}

func TestLongLargeSite_BoundsConnectionsWithoutMasters(t *testing.T) {
	t.Parallel()
	const nodes = 20
	config := newConfig(t)
	config.Masters, config.MinimumNodes, config.NoK3s = 2, 5, true
	s := startSite(t, nodes, config, withoutK3sBinary)
	s.waitLoggedRunning(nil)
	s.waitAllAlive()
	requireBounded := func(when string, except ...string) {
		handshakes := s.handshakesPerNode(except...)
		t.Logf("%s: %.1f handshakes per node", when, handshakes)
		require.LessOrEqual(t, handshakes, float64(maxHandshakesPerNode), when)
	}
	requireBounded("first boot")
	masters := s.masters()
	workers := s.others(masters...)

	// A path is verified once it carries traffic.
	from := workers[0]
	paths := s.paths(from)
	idle := slices.IndexFunc(workers, func(name string) bool { return paths[name] == string(api.PathIdle) })
	require.Positive(t, idle, "%v", paths)
	s.run(from, "ping", "-c1", "-W30", s.rows()[workers[idle]].Address)
	s.waitPaths(from, workers[idle], string(api.PathDirect))

	require.NoError(t, s.Kill(t.Context()))
	require.NoError(t, s.Start(t.Context(), workers...))
	s.eventually(formTimeout, "the workers see each other", func() error {
		for _, name := range workers {
			rows, err := s.ListNodes(t.Context(), name)
			if err != nil {
				return err
			}
			if ready := len(slices.DeleteFunc(rows, func(n api.Node) bool { return !n.Ready })); ready != len(workers) {
				return fmt.Errorf("%s sees %d ready nodes", name, ready)
			}
		}
		return nil
	})
	requireBounded("without masters", masters...)
	require.NoError(t, s.Start(t.Context(), masters...))
	s.waitAllAlive()
	requireBounded("with late masters")
}
