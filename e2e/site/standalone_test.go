package site

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

// Kairos's quickstart: K3s on one machine, without a token or peers.
func TestStandalone_RunsK3sWithoutToken(t *testing.T) {
	t.Parallel()
	s := startSite(t, 1, newConfig(t), func(o *siteOptions) { o.Config = []byte("#cloud-config\nk3s: {enabled: true}\n") })
	s.waitReady(readyTimeout)
	require.Equal(t, map[string][]string{"master": {"n1"}}, s.byRole())
	s.requireKubernetesOnLAN()
}

// Given a token, the standalone machine becomes a site's first node, and a waiting node joins it.
func TestLongStandalone_BecomesSiteWithToken(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.JoinOnly = true
	s := startSite(t, 2, config, func(o *siteOptions) {
		o.NodeConfig = map[string][]byte{"n1": []byte("#cloud-config\nk3s: {enabled: true}\n")}
	})
	s.waitReady(readyTimeout, "n1")
	alone, err := s.status("n1")
	require.NoError(t, err)

	config.JoinOnly = false
	require.NoError(t, s.Configure(t.Context(), "n1", config.yaml(t)))
	s.restartAgent("n1")
	s.waitReady(readyTimeout)
	s.requireOneSite(2)
	s.waitKubeReady(readyTimeout)
	now, err := s.status("n1")
	require.NoError(t, err)
	require.Equal(t, alone.Site, now.Site)

	// A node that loses its token does not revert to standalone mode.
	require.NoError(t, s.Configure(t.Context(), "n1", []byte("#cloud-config\nk3s: {enabled: true}\n")))
	require.NoError(t, s.Restart(t.Context(), "n1"))
	s.eventually(shortTimeout, "the agent says what is missing", func() error {
		if !s.hasLogged("n1", "its configuration no longer has p2p.network_token") {
			return errors.New("it does not")
		}
		return nil
	})
}
