package config

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestSplitLocal_SeparatesMachineKeysAndKeepsLayout(t *testing.T) {
	for name, c := range map[string]struct {
		text, site, own string
		left            []string
	}{
		"comments and layout stay": {
			text: `#cloud-config
# The shop in Berlin.

hostname: till-1   # for the first one
p2p:
  # from muster token generate
  network_token: b3RwOg

  # three masters
  auto: {ha: {master_nodes: 2}}
  role: master
# who may log in
users:
  - name: ops
cosign-key: |
  -----BEGIN PUBLIC KEY-----
  AAAA
  -----END PUBLIC KEY-----

# the end
`, site: `#cloud-config
# The shop in Berlin.

p2p:
  # from muster token generate

  # three masters
  auto: {ha: {master_nodes: 2}}
# who may log in
users:
  - name: ops
cosign-key: |
  -----BEGIN PUBLIC KEY-----
  AAAA
  -----END PUBLIC KEY-----

# the end
`, own: `#cloud-config
hostname: till-1
p2p:
  network_token: b3RwOg
  role: master
`, left: []string{"hostname", "p2p.network_token", "p2p.role"},
		},
		"a block in braces": {
			text: "#cloud-config\n\n# the mesh\np2p: {network_token: x, minimum_nodes: 3} # three\n\n" +
				"# K3s\nk3s:\n    args: [a]\n",
			site: "#cloud-config\n\n# the mesh\np2p: {minimum_nodes: 3} # three\n\n# K3s\nk3s:\n    args: [a]\n",
			own:  "#cloud-config\np2p:\n  network_token: x\n", left: []string{"p2p.network_token"},
		},
		"the token alone": {
			text: "#cloud-config\np2p.network_token: x\n", site: "#cloud-config\np2p:\n",
			own: "#cloud-config\np2p:\n  network_token: x\n", left: []string{"p2p.network_token"},
		},
		"the disk": {
			text: "#cloud-config\ninstall:\n  device: /dev/sda\n  wipe: [/dev/sda]\n  ssh_hardening: true\n",
			site: "#cloud-config\ninstall:\n  ssh_hardening: true\n",
			own:  "#cloud-config\ninstall:\n  device: /dev/sda\n  wipe:\n    - /dev/sda\n",
			left: []string{"install.device", "install.wipe"},
		},
		"a value that others are made of": {
			text: "#cloud-config\nhostname: &name box\nk3s: {env: {SITE: *name}} # ours\n",
			site: "#cloud-config\nk3s:\n  env:\n    SITE: box\n",
			own:  "#cloud-config\nhostname: box\n", left: []string{"hostname"},
		},
		"tokens of before": {
			text: "#cloud-config\n# network_token: muster1-aex7y2wfq3gbj\np2p:\n  network_token: x # was b3RwOgogIGRodDo=\n" +
				"k3s: {env: {JOIN: muster1-aex7y2wfq3gbj}} # muster1-aex7y2wfq3gbj\n",
			site: "#cloud-config\n# network_token: redacted\np2p:\nk3s: {env: {JOIN: muster1-aex7y2wfq3gbj}} # redacted\n",
			own:  "#cloud-config\np2p:\n  network_token: x\n", left: []string{"p2p.network_token"},
		},
		"nothing of a machine's": {
			text: "#cloud-config\nhostname: box-{{ trunc 4 .MachineID }}\n",
			site: "#cloud-config\nhostname: box-{{ trunc 4 .MachineID }}\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			site, own, left, err := SplitLocal("site.yaml", []byte(c.text))
			require.NoError(t, err)
			require.Equal(t, c.site, string(site))
			require.Equal(t, c.own, string(own))
			require.Equal(t, c.left, left)
		})
	}
	_, _, _, err := SplitLocal("site.yaml", []byte("hostname: box\n"))
	require.ErrorContains(t, err, "#cloud-config")
}

func TestMerge_PrefersLaterFile(t *testing.T) {
	kept := []byte("#cloud-config\nhostname: till\np2p:\n  role: master\n")
	both, err := Merge([]byte("#cloud-config\nhostname: till-1\np2p: {network_token: x}\n"), kept)
	require.NoError(t, err)
	require.Equal(t, "#cloud-config\nhostname: till\np2p:\n  network_token: x\n  role: master\n", string(both))
}

// testBlocks are configuration fragments in various YAML styles.
var testBlocks = []string{
	"hostname: box # its name\n", "hostname: \"box-{{ trunc 4 .MachineID }}\"\n", "? hostname\n: box\n",
	"p2p:\n  network_token: abc\n  # more\n  lan: [eth1]\n", "p2p: {network_token: abc, network_id: shop, dns: true}\n",
	"p2p.role: worker\np2p.vpn.port: 4000\n",
	"p2p:\n    auto:\n        ha: {master_nodes: 2}\n    role:\n        master\n" +
		"    network_token: >-\n        abc\n\n",
	"p2p: {\n  role: worker,\n  # of all\n  minimum_nodes: 3 }\n",
	"p2p:\n  <<: {role: worker, dns: true}\n  join_only: true\n",
	"install: {device: /dev/sda}\n", "install:\n  device: /dev/sda\n  ssh_hardening: true\n  auto: false\n",
	"install.reboot: false\n",
	"cosign-key: |\n  -----BEGIN PUBLIC KEY-----\n\n  # AAAA\n\n", "cosign: true\n", "# a comment\n", "\n",
	"write_files:\n- path: /etc/a\n  permissions: \"0600\"\n  content: |\n    hostname: other\n\n    # text\n",
	"users:\n- name: ops\n  passwd: x\n", "k3s:\n  args:\n  - --disable=traefik\n",
	"stages:\n  boot:\n  - name: a\n    hostname: c\n    commands: [\"echo  '#'\"]\n",
}

func TestSplitLocal_PartsLoadLikeOriginal(t *testing.T) {
	dir := t.TempDir()
	check := func(t require.TestingT, text string) {
		if _, _, err := Parse("site.yaml", []byte(text), nil); err != nil {
			return
		}
		whole, _, err := Load(context.Background(), Sources{
			Dirs: []string{dir}, Overlay: map[string][]byte{dir + "/90_custom.yaml": []byte(text)},
		})
		require.NoError(t, err, text)
		site, own, left, err := SplitLocal("site.yaml", []byte(text))
		require.NoError(t, err, text)
		again, none, more, err := SplitLocal("site.yaml", site)
		require.NoError(t, err, "%s\n%s", text, site)
		require.Empty(t, more, "%s\n%s", text, site)
		require.Nil(t, none)
		require.Equal(t, string(site), string(again))
		require.Equal(t, own == nil, len(left) == 0)
		both, _, err := Load(context.Background(), Sources{Dirs: []string{dir}, Overlay: map[string][]byte{
			dir + "/90_custom.yaml": site, dir + "/00_machine.yaml": own,
		}})
		require.NoError(t, err, "%s\n%s", text, site)
		require.Equal(t, effective(t, whole), effective(t, both), "%s\n%s\n%s", text, site, own)
	}
	files, err := filepath.Glob("testdata/accepted/*.yaml")
	require.NoError(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		check(t, string(text))
	}
	rapid.Check(t, func(t *rapid.T) {
		parts := rapid.SliceOfN(rapid.SampledFrom(testBlocks), 1, 6).Draw(t, "parts")
		text := "#cloud-config\n" + strings.Join(parts, "")
		if rapid.Bool().Draw(t, "of Windows") {
			text = strings.ReplaceAll(text, "\n", "\r\n")
		}
		check(t, text)
	})
}

// effective returns the values of a configuration, without their origins.
func effective(t require.TestingT, c *Config) any {
	steps, err := c.Stages().Steps()
	require.NoError(t, err)
	plain := *c
	plain.root, plain.stages, plain.origins = nil, c.stages, nil
	plain.stages.CloudInit = nil
	foreign := c.ForeignBlocks()
	slices.Sort(foreign)
	return []any{
		plain.P2P, plain.K3s, plain.K3sAgent, plain.Install, plain.Hostname, steps, foreign,
		slices.Sorted(maps.Keys(c.origins)),
	}
}

func TestLoad_AppliesOverlay(t *testing.T) {
	dir := write(t, map[string]string{
		"10_a.yaml": "#cloud-config\nhostname: a\n", "b/x.yaml": "#cloud-config\nhostname: b\n",
	})
	for _, c := range []struct {
		instead map[string]string // an empty value becomes nil
		want    string
	}{
		{nil, "b"},
		{map[string]string{"b/x.yaml": ""}, "a"},
		{map[string]string{"b/x.yaml": "hostname: c"}, "c"},
		{map[string]string{"b/y.yaml": "hostname: c"}, "c"},
		{map[string]string{"b/a.yaml": "hostname: c"}, "b"},
		{map[string]string{"b-c.yaml": "hostname: c"}, "c"}, // directory b sorts first, although - precedes /
		{map[string]string{"../z.yaml": "hostname: c"}, "b"},
	} {
		src := Sources{Dirs: []string{dir}, Overlay: map[string][]byte{}}
		for name, text := range c.instead {
			src.Overlay[filepath.Join(dir, name)] = nil
			if text != "" {
				src.Overlay[filepath.Join(dir, name)] = []byte("#cloud-config\n" + text + "\n")
			}
		}
		loaded, _ := load(t, src)
		require.Equal(t, c.want, loaded.Hostname, "%v", c.instead)
	}
	file := dir + "/10_a.yaml"
	_, _, err := Load(t.Context(), Sources{Files: []string{file}, Overlay: map[string][]byte{file: nil}})
	require.ErrorIs(t, err, os.ErrNotExist)
}

func FuzzSplitLocal(f *testing.F) {
	for _, part := range testBlocks {
		f.Add([]byte("#cloud-config\n" + part))
	}
	f.Add([]byte("#cloud-config\np2p: {network_token: &a x, <<: *a}\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		site, own, left, err := SplitLocal("site.yaml", text)
		if err != nil {
			require.Nil(t, site)
			return
		}
		require.Equal(t, own == nil, len(left) == 0)
		_, _, more, err := SplitLocal("site.yaml", site)
		require.NoError(t, err)
		require.Empty(t, more)
	})
}
