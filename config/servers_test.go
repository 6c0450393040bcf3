package config

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExternalHosts_OmitsCredentials(t *testing.T) {
	c, _ := load(t, Sources{Inline: []byte(`#cloud-config
p2p:
  network_token: b3RwOg
  bootstrap: ["10.9.0.1:4847"]
  auto.ha.external_db: "mysql://k3s:a,b/10.9.9.9@tcp(db.example:3306)/k3s?x=1,2"
k3s.env: {HTTPS_PROXY: "http://user:secret@proxy.example:3128", NO_PROXY: "10.187.0.0/16"}
upgrade.follow: registry.example:5000/os:stable
cosign-key: /cosign.pub
`)})
	require.Equal(t, []string{"10.9.0.1", "db.example", "proxy.example", "registry.example"}, c.ExternalHosts())
}

func TestMentionedAddrs_FindsAddressesButNotCIDRs(t *testing.T) {
	c, _ := load(t, Sources{Inline: []byte(`#cloud-config
write_files:
  - {path: /etc/mirror, content: "endpoint: http://10.9.0.7/v2, allow: 10.187.0.0/16"}
`)})
	require.Equal(t, "[10.9.0.7]", fmt.Sprint(c.MentionedAddrs()))
}

// kairos#1892.
func TestLoad_ValidatesMeshRange(t *testing.T) {
	sources := func(value string) Sources {
		return Sources{Inline: []byte("#cloud-config\np2p: {network_token: b3RwOg, minimum_nodes: 7, vpn.range: '" + value + "'}\n")}
	}
	c, _ := load(t, sources("10.77.0.0/24"))
	require.Equal(t, "10.77.0.0/24", c.P2P.VPN.Range.String())
	for value, want := range map[string]string{
		"10.77.0.0": "IPv4 CIDR", "fd00::/64": "IPv4 CIDR", "10.77.0.1/24": "such as 10.77.0.0/24",
		"8.8.8.0/24": "private", "127.0.0.0/8": "private", "172.0.0.0/8": "private", "10.77.0.0/30": "too small",
		"10.77.0.0/29": "7 initial nodes", "10.43.8.0/24": "--service-cidr",
	} {
		_, _, err := Load(t.Context(), sources(value))
		require.ErrorContains(t, err, want, value)
	}
}
