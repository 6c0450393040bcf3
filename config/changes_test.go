package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/flags"
)

// changes returns the result of Diff as lines of the form "key: text [restart]". A rejected change has "! reason"
// instead of the restart.
func changes(t *testing.T, before, after string, master, keepsSystem bool) []string {
	t.Helper()
	parsed := func(text string) *Config {
		c, _, err := Parse("site.yaml", []byte("#cloud-config\n"+text), nil)
		require.NoError(t, err, text)
		return c
	}
	lines := []string{}
	for _, c := range Diff(parsed(before), parsed(after), master, keepsSystem) {
		need := c.Restart.String()
		if c.RejectReason != "" {
			need = "! " + c.RejectReason
		}
		lines = append(lines, strings.TrimSpace(fmt.Sprintf("%s: %s [%s]", c.Key, c.Text, need)))
	}
	return lines
}

const (
	siteConfig   = "p2p.network_token: abc\n"
	threeMasters = "p2p.auto.ha.master_nodes: 2\n"
	usermod      = "runcmd: [usermod -aG docker ops]\nusers: "
	hourlyUser   = "stages: {reconcile: [{users: {ops: {}}}]}\n"
)

const (
	manifest   = "/var/lib/rancher/k3s/server/manifests/shop.yaml"
	registries = "/etc/rancher/k3s/registries.yaml"
)

func files(path, content string) string {
	return "write_files: [{path: " + path + ", content: '#" + content + "'}]"
}

func TestRemovedManifestWarnings_SayThatResourcesStay(t *testing.T) {
	parsed := func(text string) *Config {
		c, _, err := Parse("site.yaml", []byte("#cloud-config\n"+siteConfig+text), nil)
		require.NoError(t, err)
		return c
	}
	require.Len(t, RemovedManifestWarnings(parsed(files(manifest, "a")), parsed("")), 1)
	require.Empty(t, RemovedManifestWarnings(parsed(files(manifest, "a")), parsed(files(manifest, ""))))
	require.Empty(t, RemovedManifestWarnings(parsed(files(registries, "a")), parsed("")))
}

func TestConfigDiff_ReportsRequiredRestart(t *testing.T) {
	for _, c := range []struct{ before, after, worker, master string }{
		{"", "", "", ""},
		{"k3s.args: ['--disable=traefik']", "k3s: {args: [--disable=traefik]}", "", ""},
		{"", "notify.webhook: https://example.org/a-secret", "notify.webhook: added [agent]", ""},
		{
			"notify.secret: whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "notify.secret: whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSx",
			"notify.secret: changed [agent]", "",
		},
		{"p2p.loglevel: debug", "p2p.loglevel: warn", "p2p.loglevel: warn instead of debug [agent]", ""},
		{"p2p.dns: true", "", "p2p.dns: false instead of true [agent]", ""},
		{"", "p2p.disable_dht: true", "p2p.disable_dht: true instead of false [agent]", ""},
		{
			"", "k3s-agent.args: [--kubelet-arg=max-pods=200]", "k3s-agent.args: --kubelet-arg=max-pods=200 added [k3s]",
			"k3s-agent.args: --kubelet-arg=max-pods=200 added []",
		},
		{
			"", "k3s.args: [--disable=traefik]", "k3s.args: --disable=traefik added []",
			"k3s.args: --disable=traefik added [k3s]",
		},
		{
			"k3s.args: [--etcd-s3-secret-key=a]", "k3s.args: [--etcd-s3-secret-key=b]", "k3s.args: changed []",
			"k3s.args: changed [k3s]",
		},
		{
			"k3s.env: {A: a, B: b}", "k3s.env: {A: b, C: c}", "k3s.env: A changed; C added; B removed []",
			"k3s.env: A changed; C added; B removed [k3s]",
		},
		{"", "p2p.lan: eth1", "p2p.lan: eth1 added [agent]", ""},
		{"p2p.vpn.use: false", "p2p: {vpn: {use: false}, lan: eth1}", "p2p.lan: eth1 added [k3s]", ""},
		{"", "p2p.minimum_nodes: 3", "p2p.minimum_nodes: 3 instead of 2 (takes effect only at site bootstrap) []", ""},
		{"hostname: a", "hostname: b", "hostname: b instead of a [agent]", ""},

		{
			"users: [{name: ops, passwd: a}]", "users: [{name: ops, passwd: b}, {name: eve}]",
			"users: ops changed; eve added []", "",
		},
		{"users: [{name: a, passwd: b}]", "", "users: a removed []\nusers: no user can log in after this change []", ""},
		{"", "ssh_authorized_keys: [a]", "ssh_authorized_keys: entry 1 added []", ""},
		{"", "stages: {initramfs: [{users: {a: {}}, authorized_keys: {a: [b]}}]}", "stages.initramfs: added []", ""},
		{"", "stages: {rootfs: [{users: {a: {}}}]}", "stages.rootfs: added [machine]", ""},
		{"", "stages: {boot: [{node: a, users: {a: {}}}]}", "stages.boot: added [machine]", ""},
		{"", "stages: {boot: [{commands: [a], users: {a: {}}}]}", "stages.boot: added [machine]", ""},
		{usermod + "[{name: ops}]", usermod + "[{name: ops, passwd: a}]", "users: ops changed [machine]", ""},
		{usermod + "[{name: ops}]", usermod + "[{name: ops, ssh_authorized_keys: a}]", "users: ops changed []", ""},
		{hourlyUser, hourlyUser + "users: [{name: ops}]", "users: ops added [machine]", ""},
		{"", "write_files: [{path: /etc/a, content: b}]", "write_files: /etc/a added [machine]", ""},
		{"", files(manifest, "a"), "write_files: " + manifest + " added [pods]", ""},
		{files(manifest, "a"), files(manifest, "b"), "write_files: " + manifest + " changed [pods]", ""},
		{files(manifest, "a"), "", "write_files: " + manifest + " removed [pods]", ""},
		{files(registries, "a"), "", "write_files: " + registries + " removed [k3s]", ""},
		{"runcmd: [a]", "runcmd: [a]\n" + files(registries, "a"), "write_files: " + registries + " added [k3s]", ""},
		{"users: [{name: a}]", "users: [{name: a}]\n" + files(manifest, "a"), "write_files: " + manifest + " added [pods]", ""},
		{
			"runcmd: [sed -i s/a/b/ " + registries + "]", "runcmd: [sed -i s/a/b/ " + registries + "]\n" + files(registries, "a"),
			"write_files: " + registries + " added [machine]", "",
		},
		{"", "stages: {boot: [{name: a, files: [{path: " + manifest + "}]}]}", "stages.boot: added [pods]", ""},
		{"", "stages: {boot: [{if: a, files: [{path: " + manifest + "}]}]}", "stages.boot: added [machine]", ""},
		{"stages: {reconcile: [{sysctl: {a: b}}]}", "stages: {reconcile: [{sysctl: {a: c}}]}", "stages.reconcile: entry 1 changed [agent]", ""},
		{"stages: {reconcile: [{sysctl: {a: b}}]}", "", "stages.reconcile: removed [machine]", ""},
		{"stages: {reconcile: [{users: {a: {}}}]}", "", "stages.reconcile: removed [machine]", ""},
		{"runcmd: [a, b]", "runcmd: [a]", "runcmd: entry 2 removed [machine]", ""},
		{"", "ssh_pwauth: false\nusers: [{name: ops}]", "users: ops added []\nssh_pwauth: added [machine]", ""},
		{"", "stages: {boot: [{name: a, commands: [secret]}]}", "stages.boot: added [machine]", ""},
		{
			"stages: {boot: [{name: a, commands: [secret]}]}", "stages: {boot: [{name: a, commands: [other]}, {}]}",
			"stages.boot: a changed; entry 2 added [machine]", "",
		},
		{"", "stages: {reconcile.after: [{name: a}]}", "stages.reconcile.after: added [agent]", ""},
		{"", "stages: {muster.restart: [{name: a}]}", "stages.muster.restart: added [agent]", ""},
		{"", "stages: {mine: [{name: a}]}", "stages.mine: added []", ""},
		{"", "install: {bind_mounts: [/srv]}", "install.bind_mounts: added [machine]", ""},
		{
			"", "install: {device: /dev/sda}",
			"install.device: /dev/sda instead of auto (takes effect at installation) []", "",
		},
		{"", "mine: {a: b}", "mine: added []", ""},
		{"", "upgrade: {system: {uri: 'oci:a'}}", "upgrade.system: added []", ""},
	} {
		for _, master := range []bool{false, true} {
			want := c.worker
			if master && c.master != "" {
				want = c.master
			}
			require.Equal(t, want, strings.Join(changes(t, siteConfig+c.before, siteConfig+c.after, master, false), "\n"), c.after)
		}
	}
	require.Equal(t, []string{"stages.boot: added []", "users: ops added []"},
		changes(t, siteConfig, siteConfig+"users: [{name: ops}]\nstages: {boot: [{name: a}]}", false, true))
}

func TestConfigDiff_RejectsImmutableKeys(t *testing.T) {
	for _, c := range []struct{ before, after, refused string }{
		{"p2p.replace_after: 30m", "", ""},
		{"", "p2p.network_id: other", "`muster os reset`"},
		{"", "p2p.vpn.create: false", "must use the same network"},
		{"", "config_url: http://example.org", "without a canary test"},
		{"", "k3s.args: [--cluster-cidr=10.44.0.0/16]", "--cluster-cidr cannot change after the cluster is initialised"},
		{"", "k3s.args: [--cluster-domain=edge.local]", "--cluster-domain cannot change"},
		{"", "k3s.args: [--secrets-encryption]", "--secrets-encryption cannot change"},
		{"k3s.args: [--secrets-encryption]", "", "--secrets-encryption cannot change"},
		{"", dropIn("service-cidr: 10.45.0.0/16"), "--service-cidr cannot change"},
		{dropIn("secrets-encryption: true"), "k3s.args: [--secrets-encryption]", ""},
		{"", "k3s.args: [--flannel-backend=host-gw]", ""}, // allowed with a single master
		{threeMasters, threeMasters + "k3s.args: ['--disable=servicelb']", "--disable=servicelb"},
		{threeMasters, threeMasters + "k3s.args: ['--disable=traefik,servicelb']", "docs/guides/k3s.md#metallb"},
		{
			threeMasters + "k3s.args: [--secrets-encryption]",
			threeMasters + "k3s.args: [--secrets-encryption, --v=2]", "",
		},
		{threeMasters, threeMasters + "k3s.embedded_registry: true", "--embedded-registry"},
		{"p2p.auto.ha.external_db: 'postgres://a:b@db/k3s?x=y'", "p2p.auto.ha.external_db: 'postgres://a:c@db/k3s'", ""},
		{
			"p2p.auto.ha.external_db: 'postgres://a:b@db/k3s'", "p2p.auto.ha.external_db: 'postgres://a:b@db2/k3s'",
			"the datastore cannot change",
		},
	} {
		text := strings.Join(changes(t, siteConfig+c.before, siteConfig+c.after, true, false), "\n")
		if c.refused == "" {
			require.NotContains(t, text, "!", c.after)
			continue
		}
		require.Contains(t, text, c.refused, c.after)
		require.NotContains(t, text, "a:b")
		require.Empty(t, changes(t, siteConfig+c.after, siteConfig+c.after, true, false),
			"an unchanged value is never rejected")
	}
}

// Every new key must declare its changeImpact.
func TestFields_DeclareChangeImpact(t *testing.T) {
	for _, f := range musterFields {
		follows := []string{
			"p2p.auto.ha.enable", "p2p.auto.ha.master_nodes", "p2p.dht_enabled", "p2p.vpn.env", "kubevip.enable",
			keyValuesOmitted,
		}
		if f.IgnoredReason == "" && f.impact.restart == nil {
			require.Contains(t, follows, f.Key)
		}
	}
}

func dropIn(content string) string {
	return fmt.Sprintf("write_files: [{path: /etc/rancher/k3s/config.yaml.d/a.yaml, permissions: '0600', content: %q}]\n",
		content)
}

func TestConfigDiff_KeepsK3sRunningForLabelsAndTaints(t *testing.T) {
	for args, restart := range map[string]string{
		"--node-label=zone=kitchen, --node-taint=camera=yes:NoSchedule": "[agent]",
		"":                                   "[agent]",
		"--node-label=zone=kitchen, --debug": "[k3s]",
		"--node-taint=camera=yes:Never":      "[k3s]",
		"--node-label=node-role.kubernetes.io/worker=true": "[k3s]",
	} {
		got := changes(t, siteConfig+"k3s-agent.args: [--node-label=zone=hall]", siteConfig+"k3s-agent.args: ["+args+"]",
			false, false)
		require.Len(t, got, 1)
		require.True(t, strings.HasSuffix(got[0], restart), got[0])
	}
}

func TestConfigDiff_NotesLimitedEffect(t *testing.T) {
	for _, c := range []struct{ before, after, note string }{
		{"", "k3s.args: [--flannel-backend=none]", "a worker gets --flannel-backend at its next"},
		{"k3s.args: [--tls-san=a.example]", "", "a name removed from --tls-san stays"},
	} {
		require.Contains(t, changes(t, siteConfig+c.before, siteConfig+c.after, true, false)[0], c.note)
	}
}

func TestConfig_MergesK3sSources(t *testing.T) {
	text := []byte("#cloud-config\n" + siteConfig + dropIn("node-taint: [a:NoSchedule]\nsnapshotter: native") +
		"k3s-agent.args: [--node-taint=b=1:NoExecute, --snapshotter=overlayfs]\n")
	c, warnings, err := Parse("site.yaml", text, nil)
	require.NoError(t, err)
	require.Equal(t, "a:NoSchedule,b=1:NoExecute", flags.FormatTaints(c.WorkerTaints()))
	require.Equal(t, c.WorkerTaints(), WorkerTaintsIn(text))
	require.Contains(t, fmt.Sprint(warnings), "snapshotter is set in /etc/rancher/k3s/config.yaml.d/a.yaml and in the arguments")
}

func TestConfigDiff_MarksSiteWideKeys(t *testing.T) {
	parse := func(setting string) *Config {
		c, _, err := Parse("site.yaml", []byte("#cloud-config\n"+siteConfig+setting), nil)
		require.NoError(t, err)
		return c
	}
	for _, setting := range []string{
		"p2p.masters: 3", threeMasters, "p2p.replace_after: 30m", "kubevip.eip: 192.168.1.9", "k3s.enabled: false",
		"upgrade.window: 02:00-04:00", "upgrade.release: registry.example/os:v2", "cosign-key: /cosign.pub",
	} {
		all := Diff(parse(""), parse(setting), true, false)
		require.Len(t, all, 1, setting)
		require.Equal(t, Change{Key: all[0].Key, Text: all[0].Text, SiteWide: true}, all[0], setting)
	}
	require.Empty(t, Diff(parse(threeMasters), parse("p2p.masters: 3"), true, false))
}
