package site

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestSingleNode_FormsSiteWithMinimumOfOne(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 1
	s := startSite(t, 1, config)
	s.waitReady(readyTimeout)
	require.Equal(t, map[string][]string{"master": {"n1"}}, s.byRole())
	s.requireOneSite(1)
	s.waitKubeReady(readyTimeout)

	// Without peers, it restarts from its own disk.
	before := s.assignments()
	require.NoError(t, s.Restart(t.Context()))
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	require.Equal(t, before, s.assignments())
}

// minimum_nodes defaults to two, so a lone machine does nothing irreversible.
func TestSingleNode_WaitsForPeerByDefault(t *testing.T) {
	t.Parallel()
	s := startSite(t, 1, newConfig(t))
	t.Log(s.waitCondition(shortTimeout, "n1", condition.TooFewNodes, "Start 1 more"))
	status, err := s.status("n1")
	require.NoError(t, err)
	require.Empty(t, status.Site)
	require.Empty(t, status.Role)
	require.Empty(t, status.Address)
}
