package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// unlimitedKeys have their effect in every situation, or are restrictions that hold with nothing to restrict. List a new
// key here only after reading the code that uses it, for each situation in effects.go.
var unlimitedKeys = strings.Fields(`
	hostname config_url ca_certs.trusted p2p.network_token k3s.enabled k3s.from_site k3s.pod_security
	applications.values_omitted upgrade.health_deadline upgrade.window upgrade.drain_timeout upgrade.soak
	upgrade.max_unavailable upgrade.limit_rate upgrade.on_failure upgrade.ring_wait upgrade.allow-insecure-registries
	p2p.vpn.env`) // decodeEnv reports each variable of p2p.vpn.env, and `muster config apply` reports upgrade.ring_wait

const testSite = "p2p.network_token: b3RwOg\n"

// situations has a file for each limit.
var situations = []string{
	"name: nothing", "k3s.enabled: true", testSite, testSite + "k3s.enabled: true", testSite + "k3s.enabled: false",
	testSite + "p2p.masters: 3", testSite + "p2p.role: worker", testSite + "p2p.auto.ha.enable: false",
	testSite + "p2p.masters: 2", testSite + "p2p.auto.ha.external_db: postgres://db/k3s", testSite + "p2p.disable_dht: true",
	testSite + "p2p.vpn.create: false", testSite + "kubevip.enable: false", testSite + "kubevip.eip: 192.0.2.1",
	testSite + "notify.webhook: https://example.com", testSite + "install.auto: false", testSite + "install.poweroff: true",
	testSite + "cosign: false", testSite + "k3s.url: https://example.com/k3s",
}

func allLimits(c *Config) []limit { return slices.Concat(c.fileLimits(), c.methodLimits(ByInstaller)) }

// sampleInput returns the lines of a cloud-config that give an input.
func sampleInput(input string) string {
	if strings.HasPrefix(input, "--") {
		return "k3s.args: [" + input + "=/var/lib/x]"
	}
	companions := map[string]string{
		"k3s.url": "k3s.sha256: " + strings.Repeat("a", 64), "kubevip.enable": "kubevip.eip: 192.0.2.1",
		"install.encrypted_partitions": "p2p.users: " + sampleValue(Field{Key: "p2p.users"}),
	}
	value := map[string]string{
		"p2p.role": "worker", "p2p.bootstrap": "[192.0.2.1:4847]", "p2p.lan": "eth0", "p2p.trusted_networks": "192.0.2.0/24",
		"p2p.dht_bootstrap": "[/dnsaddr/example.org/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA]",
		"p2p.relays":        "[relay1-" + strings.Repeat("a", 26) + "@192.0.2.9:4849]",
		"k3s.args":          "[--debug]", "k3s-agent.args": "[--debug]", "notify.events": "site", "install.wipe": "/dev/sda",
		"install.encrypted_partitions": "COS_PERSISTENT", "install.auto": "yes", "install.reboot": "yes",
		"data_disk.device": "/dev/disk/by-id/a\ndata_disk.path: /var/lib/longhorn",
	}[input]
	if known := keyTree.find(strings.Split(input, ".")); known != nil && value == "" {
		value = sampleValue(*known.field)
	} else if value == "" {
		value = "x"
	}
	return input + ": " + value + "\n" + companions[input]
}

// adviceAbout returns what is said about an input in the situations that accept it.
func adviceAbout(input string) (all []string) {
	for _, situation := range situations {
		c, warnings, err := Parse("c.yaml", []byte("#cloud-config\n"+situation+"\n"+sampleInput(input)), nil)
		if err != nil {
			continue
		}
		for _, m := range []Method{ByInstaller, ByDiskImage, ByFlash, ByPackage} {
			warnings = append(warnings, c.WarningsFor(m)...)
		}
		for _, w := range warnings {
			_, advice, _ := strings.Cut(w.Text, " no effect: ")
			if slices.Contains(strings.Split(w.Key, ", "), input) && !slices.Contains(all, advice) {
				all = append(all, advice)
			}
		}
	}
	return all
}

func TestLimits_CoverEveryKey(t *testing.T) {
	limited := map[string]bool{}
	for _, l := range allLimits(defaults()) {
		assert.Contains(t, l.advice, "; ", "the advice gives a cause and a remedy")
		for input := range strings.FieldsSeq(l.inputs) {
			limited[input] = true
			if input != "--datastore-endpoint" { // reserved
				assert.Contains(t, adviceAbout(input), l.advice, "%s needs a situation with this warning", input)
			}
		}
	}
	for _, f := range allFields {
		entries := slices.DeleteFunc([]bool{limited[f.Key], f.IgnoredReason != "", slices.Contains(unlimitedKeys, f.Key)},
			func(isListed bool) bool { return !isListed })
		assert.Len(t, entries, 1, "%s needs either a limit in effects.go, an IgnoredReason, or an entry in unlimitedKeys", f.Key)
	}
}

// One file serves all nodes, for the whole life of a site.
func TestLimits_SpareOrdinaryFiles(t *testing.T) {
	const roles = "k3s.args: [--disable=traefik, --kubelet-arg=max-pods=50]\nk3s-agent.args: [--kubelet-arg=max-pods=50]\n"
	for _, text := range []string{
		testSite + roles + "p2p.role: worker",
		testSite + roles + "p2p.role: master\np2p.minimum_nodes: 1",
		testSite + roles + "k3s.enabled: true\nk3s-agent.enabled: true",
		testSite + "p2p.masters: 3\np2p.minimum_nodes: 1\np2p.replace_after: 5m\nk3s.args: [--etcd-s3]", // one machine became three
		testSite + "p2p.join_only: true\np2p.replace_after: 5m\nk3s.args: [--etcd-s3]",
		testSite + "k3s.args: [--etcd-s3=false]\ninstall: {auto: true, device: auto, reboot: true, poweroff: false}",
		testSite + "k3s.args: [--default-local-storage-path=/data/volumes]\ninstall.bind_mounts: [/data]",
		testSite + "k3s.replace_args: false\nk3s.replace_env: false",
		"k3s.enabled: true\np2p.loglevel: debug\np2p.lan: eth1\nkubevip.eip: 192.0.2.1",
		"config_url: https://example.com/site.yaml\np2p.role: worker\nk3s-agent.args: [--debug]",
	} {
		c, warnings, err := Parse("c.yaml", []byte("#cloud-config\n"+text), nil)
		require.NoError(t, err, text)
		for _, m := range []Method{ByInstaller, ByDiskImage, ByFlash} {
			assert.Empty(t, slices.Concat(warnings, c.WarningsFor(m)), text)
		}
	}
}

func TestWarningsFor_NamesWhatPackageIgnores(t *testing.T) {
	c, _, err := Parse("c.yaml", []byte("#cloud-config\n"+testSite+`hostname: till
ssh_pwauth: false
runcmd: [date]
stages: {boot.after: [{commands: [date]}], muster.check: [{commands: [date]}]}
`), nil)
	require.NoError(t, err)
	warnings := c.WarningsFor(ByPackage)
	require.Len(t, warnings, 1)
	require.ElementsMatch(t, []string{"runcmd", "ssh_pwauth", "stages.boot.after"}, strings.Split(warnings[0].Key, ", "))
}

// Removing --cluster-init alone would replace etcd with SQLite, and silence the flags for its snapshots.
func TestAdvice_KeepsEtcdOfClusterInit(t *testing.T) {
	const args = "k3s.enabled: true\nk3s.args: [%s--etcd-snapshot-retention=7]\n"
	_, _, err := Parse("c.yaml", fmt.Appendf(nil, "#cloud-config\n"+args, "--cluster-init, "), nil)
	require.ErrorContains(t, err, "p2p.auto.ha.enable: true")
	require.Contains(t, warningsByKey(t, fmt.Sprintf(args, ""))["--etcd-snapshot-retention"], "p2p.auto.ha.enable: true")
	for _, remedy := range []string{"p2p.masters: 3", "p2p.masters: 1\np2p.minimum_nodes: 1\np2p.auto.ha.enable: true"} {
		c, warnings, err := Parse("c.yaml", fmt.Appendf(nil, "#cloud-config\n"+args+testSite+remedy, ""), nil)
		require.NoError(t, err)
		require.Empty(t, warnings)
		require.True(t, c.P2P.Auto.HA.Enable)
		require.LessOrEqual(t, c.P2P.MinimumNodes, c.P2P.Masters(), "the site waits for no further machine")
	}
}

func TestParse_SaysThatReplaceArgsDropsNothing(t *testing.T) {
	warnings := warningsByKey(t, testSite+"k3s.replace_args: true\nk3s-agent.replace_args: true")
	require.Contains(t, warnings["k3s.replace_args"], "has no effect")
	require.Contains(t, warnings["k3s-agent.replace_args"], "has no effect")
}

func TestParse_NamesInputThatThisMachineIgnores(t *testing.T) {
	for text, key := range map[string]string{
		"k3s.env.INSTALL_K3S_BIN_DIR: /opt":                         "k3s.env.INSTALL_K3S_BIN_DIR",
		"p2p.role: worker\nk3s.env.HTTP_PROXY: http://proxy":        "k3s.env",
		"p2p.role: master\nk3s-agent.env.HTTP_PROXY: http://proxy":  "k3s-agent.env",
		"install.wipe: /dev/sda\ndata_disk.path: /var/lib/longhorn": "install.wipe",
	} {
		require.Contains(t, warningsByKey(t, testSite+text), key)
	}
}

// The file of `muster config init` has both kinds of users, and suits the package too.
func TestWarningsFor_NamesLoginsButNotSiteUsers(t *testing.T) {
	text := "#cloud-config\n" + testSite + "users: [{name: ops}]\n" + sampleInput("p2p.users")
	c, _, err := Parse("c.yaml", []byte(text), nil)
	require.NoError(t, err)
	warnings := c.WarningsFor(ByPackage)
	require.Len(t, warnings, 1)
	require.Equal(t, "users", warnings[0].Key)
}
