package datasource

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
)

func TestNetworkConfig_ConvertsToNetworkdFiles(t *testing.T) {
	for name, c := range map[string]struct{ said, want string }{
		"as Proxmox writes it": {`version: 1
config:
    - type: physical
      name: eth0
      mac_address: "bc:24:11:00:00:01"
      subnets:
      - type: static
        address: "10.0.0.21"
        netmask: "255.255.255.0"
        gateway: "10.0.0.254"
      - type: static6
        address: "fd00::21/64"
    - type: nameserver
      address:
      - "10.0.0.254"
      search:
      - "edge.example"
`, `[Match]
MACAddress=bc:24:11:00:00:01
[Network]
DHCP=no
Address=10.0.0.21/24
Address=fd00::21/64
Gateway=10.0.0.254
DNS=10.0.0.254
Domains=edge.example
`},
		"version 1 by DHCP": {
			"version: 1\nconfig: [{type: physical, name: eth0, mtu: 1400, subnets: [{type: dhcp4}, {type: dhcp6}]}]\n",
			"[Match]\nName=eth0\n[Link]\nMTUBytes=1400\n[Network]\nDHCP=yes\n",
		},
		"version 2, in a file of netplan's": {`network:
  version: 2
  ethernets:
    lan:
      match: {macaddress: "bc:24:11:00:00:01"}
      dhcp4: true
      addresses: [10.0.0.21/24]
      routes: [{to: default, via: 10.0.0.1}, {to: 10.9.0.0/16, via: 10.0.0.2}]
      nameservers: {addresses: [1.1.1.1, 9.9.9.9]}
`, `[Match]
MACAddress=bc:24:11:00:00:01
[Network]
DHCP=ipv4
Address=10.0.0.21/24
Gateway=10.0.0.1
DNS=1.1.1.1
DNS=9.9.9.9
[Route]
Destination=10.9.0.0/16
Gateway=10.0.0.2
`},
	} {
		t.Run(name, func(t *testing.T) {
			text, err := convertNetworkConfig([]byte(c.said))
			require.NoError(t, err)
			cfg, _, err := config.Parse("network.yaml", text, nil)
			require.NoError(t, err)
			steps, err := cfg.Stages().Steps()
			require.NoError(t, err)
			file := steps["initramfs"][0].Files[0]
			require.Equal(t, "/etc/systemd/network/10-medium-1.network", file.Path)
			require.Equal(t, uint32(0o644), file.Permissions)
			require.Equal(t, c.want, file.Content)
		})
	}
}

func TestNetworkConfig_ExplainsUnsupportedInput(t *testing.T) {
	for parsed, want := range map[string]string{
		"[": "not valid YAML",
		"version: 1\nconfig: [{type: physical, name: a, subnets: [{type: static, address: 10.0.0.1, netmask: 255.0.255.0}]}]": `invalid netmask "255.0.255.0"`,
		"version: 3":                         "version must be 1 or 2",
		"version: 1\nconfig: [{type: bond}]": `unsupported type "bond"; only physical interfaces are supported`,
		"version: 1\nconfig: [{type: physical, name: a, subnets: [{type: static, address: 10.0.0.1}]}]": `address "10.0.0.1" has no netmask`,
		"version: 2\nethernets: {a: {gateway4: \"10.0.0.1\\n[Match]\"}}":                                `"10.0.0.1\n[Match]" is not a valid Gateway`,
		"version: 2\nethernets: {a: {addresses: [10.0.0.1]}}":                                           `"10.0.0.1" is not a valid Address`,
	} {
		_, err := convertNetworkConfig([]byte(parsed))
		require.EqualError(t, err, want, parsed)
	}
}

func TestConvertNetworkConfig_RejectsInjectedSettingsAndTemplates(t *testing.T) {
	for _, setting := range []string{
		`gateway6: "fe80::1%x\nNTP=192.0.2.1"`, `gateway6: "fe80::1%{{.Values}}"`, `match: {name: "{{.Values}}"}`,
	} {
		_, err := convertNetworkConfig([]byte("version: 2\nethernets: {eth0: {" + setting + "}}"))
		require.ErrorContains(t, err, "is not a valid", setting)
	}
}
