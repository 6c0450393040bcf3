package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestForJoiner_OmitsMachineSpecificKeys(t *testing.T) {
	dir := write(t, map[string]string{"10_site.yaml": `#cloud-config
hostname: first
p2p:
  network_token: b3RwOg
  minimum_nodes: 1
  role: master
  lan: 192.168.56.0/24
  join_only: false
k3s: {enabled: true, args: ["--disable=traefik"]}
install: {device: /dev/sda, auto: true, ssh_hardening: true}
`, "90_people.yaml": `#cloud-config
stages:
  initramfs:
    - name: people
      users: {ops: {ssh_authorized_keys: ["ssh-ed25519 AAAA ops"], uid: "0123"}}
`})
	c, _ := load(t, Sources{Dirs: []string{dir}})
	generated, err := c.ForJoiner("new")
	require.NoError(t, err)
	require.Equal(t, `#cloud-config
p2p:
  lan: 192.168.56.0/24
  join_only: true
  network_token: new
k3s:
  enabled: true
  args:
    - "--disable=traefik"
install:
  ssh_hardening: true
stages:
  initramfs:
    - name: people
      users:
        ops:
          ssh_authorized_keys:
            - "ssh-ed25519 AAAA ops"
          uid: "0123"
`, string(generated))
	_, _, err = Parse("made", generated, nil)
	require.NoError(t, err)
	require.Equal(t, "b3RwOg", c.P2P.NetworkToken.Reveal(), "the original configuration is unchanged")
}

func TestForJoiner_KeepsHostnameTemplateAndConfigURL(t *testing.T) {
	dir := write(t, map[string]string{"site.yaml": "#cloud-config\nhostname: box-{{ trunc 4 .MachineID }}\n" +
		"config_url: http://site.example/config\np2p: {minimum_nodes: 1, role: worker}\ninstall: {device: auto}\n"})
	c, _ := load(t, Sources{Dirs: []string{dir}})
	generated, err := c.ForJoiner("")
	require.NoError(t, err)
	require.Equal(t, "#cloud-config\nhostname: box-{{ trunc 4 .MachineID }}\n"+
		"config_url: http://site.example/config\np2p:\n  minimum_nodes: 1\n", string(generated))
}
