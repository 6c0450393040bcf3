package site

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// Two sites on one LAN use the same mesh addresses but stay isolated.
func TestSharedLAN_TwoTokensFormTwoSites(t *testing.T) {
	t.Parallel()
	bridge := withBridge(fmt.Sprintf("shared%d", os.Getpid()))
	red, blue := newConfig(t), newConfig(t)
	red.NoK3s, blue.NoK3s = true, true
	a := startSite(t, 2, red, bridge)
	b := startSite(t, 2, blue, bridge)
	a.waitReady(formTimeout)
	b.waitReady(formTimeout)

	// A new node that discovers both joins its own.
	added, err := a.Add(t.Context(), 1)
	require.NoError(t, err)
	a.waitReady(formTimeout, added...)
	for s, size := range map[*testSite]int{a: 3, b: 2} {
		s.requireOneSite(size)
		for name := range s.rows() {
			list, err := s.ListNodes(t.Context(), name)
			require.NoError(t, err)
			require.Len(t, list, size, "whom %s sees", name)
		}
	}
	require.NotEqual(t, a.siteID("n1"), b.siteID("n1"))

	// Control: the sites really share the LAN.
	peerAddr, err := b.NodeAddr("n1")
	require.NoError(t, err)
	a.run("n1", "ping", "-c", "1", "-w", "10", peerAddr.String())
}

func TestSharedLAN_TwoNetworkIDsFormTwoSites(t *testing.T) {
	t.Parallel()
	red := newConfig(t)
	red.NoK3s, red.NetworkID = true, "red"
	blue := red
	blue.NetworkID = "blue"
	s := startSite(t, 4, red, withNodeConfig(t, "n3", blue), withNodeConfig(t, "n4", blue))
	s.waitReady(formTimeout)
	s.requireSees("n1", "n1", "n2")
	s.requireSees("n2", "n1", "n2")
	s.requireSees("n3", "n3", "n4")
	s.requireSees("n4", "n3", "n4")
	require.Equal(t, s.siteID("n1"), s.siteID("n2"))
	require.Equal(t, s.siteID("n3"), s.siteID("n4"))
	require.NotEqual(t, s.siteID("n1"), s.siteID("n3"))
}

func (s *testSite) siteID(name string) string {
	s.t.Helper()
	status, err := s.status(name)
	require.NoError(s.t, err)
	require.NotEmpty(s.t, status.Site)
	return status.Site
}
