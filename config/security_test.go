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
