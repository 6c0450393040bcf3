package config

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParse_ValidatesSecuritySettings(t *testing.T) {
	const ownFile = "k3s.args: [--kube-apiserver-arg=admission-control-config-file=/var/lib/own.yaml]"
	for text, key := range map[string]string{
		"p2p.trusted_networks: 192.168.1.5":             "p2p.trusted_networks",
		"p2p.trusted_networks: 192.168.1.5/24":          "p2p.trusted_networks",
		"p2p.trusted_networks: 10.0.0.0/24,10.1.0.0/24": "p2p.trusted_networks",
		"p2p.trusted_networks: [eth0]":                  "p2p.trusted_networks",
		"k3s.pod_security: strict":                      "k3s.pod_security",
		"k3s.pod_security: baseline\n" + ownFile:        "k3s.pod_security",
	} {
		_, _, err := Parse("c", []byte("#cloud-config\n"+text), nil)
		require.ErrorContains(t, err, key, text)
	}
	c, _, err := Parse("c", []byte("#cloud-config\np2p.trusted_networks: [192.168.1.5/32, '::/0']\n"+ownFile), nil)
	require.NoError(t, err)
	require.Equal(t, "[192.168.1.5/32 ::/0]", fmt.Sprint(c.P2P.TrustedNetworks()))
	require.False(t, c.K3s.HasPodSecurity())
}

func TestParse_RefusesPrivateAPIWithoutFirewall(t *testing.T) {
	const private = "#cloud-config\np2p.private_api: true\n"
	for _, text := range []string{
		"k3s.enabled: true", "p2p.vpn.use: false", "p2p.vpn.create: false", "p2p.trusted_networks: 0.0.0.0/0",
	} {
		_, _, err := Load(t.Context(), Sources{Inline: []byte(private + text)})
		require.ErrorContains(t, err, "p2p.private_api", text)
	}
	require.NoError(t, CheckSite("c", []byte(private+"k3s.enabled: true")), "a site's file may omit the token")
	c, _, err := Parse("c", []byte(private+"p2p.trusted_networks: 192.168.9.0/24"), nil)
	require.NoError(t, err)
	require.True(t, c.P2P.PrivateAPI)
}
