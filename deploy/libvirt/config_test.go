package libvirt

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p/identity"
)

func newUserKey(t *testing.T) string {
	t.Helper()
	key, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:test"})
	require.NoError(t, err)
	return key.ID().String()
}

func parse(t *testing.T, text []byte) *config.Config {
	t.Helper()
	cfg, _, err := config.Parse("test", text, nil)
	require.NoError(t, err, "%s", text)
	return cfg
}

func isolateText(t *testing.T, body string, nodes int, adminKey string) (text []byte, removed []string, err error) {
	t.Helper()
	defaults, err := NewDefaults("lab", nodes, testNetwork)
	require.NoError(t, err)
	text = []byte("#cloud-config\n" + body + "\n")
	return defaults.Isolate(text, parse(t, text), adminKey)
}

func isolate(t *testing.T, body string, nodes int, adminKey string) *config.Config {
	t.Helper()
	text, _, err := isolateText(t, body, nodes, adminKey)
	require.NoError(t, err, body)
	return parse(t, text)
}

func TestIsolate_GeneratesSiteThatCanForm(t *testing.T) {
	key := newUserKey(t)
	for nodes, masters := range map[int]int{1: 1, 2: 1, 3: 3, 6: 3} {
		cfg := isolate(t, "k3s.enabled: true", nodes, key)
		require.NoError(t, CheckConfig(cfg, nodes))
		require.Equal(t, nodes, MinMachines(cfg))
		require.Equal(t, masters, cfg.P2P.Masters())
		require.True(t, cfg.K3s.Enabled)
		require.Equal(t, testNetwork.VIP, cfg.KubeVIP.EIP)
		require.Equal(t, config.RemoteUsers{{Name: "libvirt-host", Role: "admin", Key: key}}, cfg.P2P.Users)
	}
}

func TestIsolate_KeepsOtherSettings(t *testing.T) {
	key := newUserKey(t)
	users := "p2p.users: [{name: anna, role: viewer, key: " + key + "}]"
	require.Equal(t, "admin", isolate(t, users, 3, key).P2P.Users[0].Role)
	require.Len(t, isolate(t, users, 3, newUserKey(t)).P2P.Users, 2)
	for _, body := range []string{"p2p.masters: 1", "p2p: {auto: {ha: {enable: false}}}"} {
		require.Equal(t, 1, isolate(t, body, 3, key).P2P.Masters(), body)
	}
	for _, body := range []string{"kubevip.enable: false", "k3s.enabled: false"} {
		require.False(t, isolate(t, body, 3, key).KubeVIP.Enable, body)
	}
	require.Equal(t, 3, MinMachines(isolate(t, "p2p.masters: 3", 2, key)))

	const files = "write_files: [{path: /etc/motd, permissions: 0640, content: \"a\\n b\\n\"}]\n" +
		"stages: {boot: [{files: [{path: /oem/serial, permissions: '0600', content: '1'}], commands: [date]}]}"
	want, err := parse(t, []byte("#cloud-config\n"+files)).Stages().Steps()
	require.NoError(t, err)
	got, err := isolate(t, files, 1, key).Stages().Steps()
	require.NoError(t, err)
	require.Equal(t, want, got)
}

// In each setting, "customer" is what must not reach the machines.
func TestIsolate_RemovesWhatLeadsToRealSites(t *testing.T) {
	key, server := newUserKey(t), strings.Repeat("a", 26)+"@customer.example:4849"
	for _, body := range []string{
		"p2p.network_token: customer",
		"p2p: {network_token: customer, disable_dht: false} # was customer",
		"p2p.dht_enabled: true",
		"p2p.bootstrap: ['customer.example:4847']",
		"p2p.dht_bootstrap: [/dnsaddr/customer.example/p2p/" + key + "]",
		"p2p.relays: [relay1-" + server + "]",
		"p2p: {masters: 2, witness: witness1-" + server + "}",
		"p2p: {auto.ha.master_nodes: 1, witness: witness1-" + server + "}",
		"p2p: {auto: {ha: {enable: true, external_db: 'postgres://customer.example/k3s'}}}",
		"p2p.auto.ha.external_db: postgres://customer.example/k3s",
		"x-anchor: &base {disable_dht: false}\np2p: {<<: *base, network_token: customer}",
		"config_url: https://customer.example/site.yaml",
		"notify: {webhook: 'https://customer.example', heartbeat: 'https://customer.example'}",
		"cosign-key: /oem/key.pub\nupgrade.follow: customer.example/os:stable",
		"upgrade.release: customer.example/os:v1",
		"write_files: [{path: /etc/systemd/journal-upload.conf.d/site.conf, content: customer}]",
		"stages: {boot: [{files: [{path: /oem/../oem/95_site.yaml, content: customer}]}]}",
		"stages: {boot: [{downloads: [{path: /usr/local/cloud-config/a.yml, url: 'https://customer.example'}]}]}",
		"install: {device: /dev/disk/by-id/customer, poweroff: true, auto: false}",
		"p2p.lan: customer0\nkubevip: {eip: 192.168.177.9, interface: customer0}",
	} {
		text, removed, err := isolateText(t, body, 3, key)
		require.NoError(t, err, body)
		require.NotEmpty(t, removed, body)
		require.NotContains(t, string(text), "customer", body)
		cfg := parse(t, text)
		require.True(t, cfg.P2P.DisableDHT, body)
		require.Empty(t, cfg.P2P.Relays, body)
		require.Empty(t, cfg.P2P.Witness, body)
		require.Equal(t, 3, cfg.P2P.Masters(), body)
		require.True(t, cfg.Install.Auto && cfg.Install.Reboot && !cfg.Install.PowerOff, body)
	}
}

func TestIsolate_DisablesSnapshotsInS3(t *testing.T) {
	key := newUserKey(t)
	cfg := isolate(t, "k3s.args: [--etcd-s3, --etcd-s3-bucket backups]", 3, key)
	require.Equal(t, config.Args{"--etcd-s3", "--etcd-s3-bucket backups", "--etcd-s3=false"}, cfg.K3s.Args)
	for _, body := range []string{"k3s.args: [--etcd-s3, stray]", "k3s.args: [--etcd-s3, --etcd-s3-folder]"} {
		_, _, err := isolateText(t, body, 3, key)
		require.ErrorIs(t, err, ErrNotIsolated, body)
	}
}

func TestCheckIsolated_RefusesSettingsOutsideTheFile(t *testing.T) {
	const header = "#cloud-config\n"
	for _, c := range []struct {
		file, text, cmdline string
		isIsolated          bool
	}{
		{file: "system/oem/app.yaml", text: header + "stages: {boot: [{commands: [date]}]}", cmdline: "quiet", isIsolated: true},
		{file: "etc/muster/a.yaml", text: header + "p2p.loglevel: debug", isIsolated: true},
		{file: "etc/muster/a.yaml", text: header + "p2p.network_token: customer"},
		{file: "etc/muster/a.yaml", text: header + "p2p: ["},
		{file: "usr/local/cloud-config/a.yaml", text: header + "notify.heartbeat: https://customer.example"},
		{file: "system/oem/a.yaml", text: header + "stages: {boot: [{files: [{path: /oem/a.yaml, content: customer}]}]}"},
		{file: "usr/lib/muster/cmdline", text: "config_url=https://customer.example"},
		{file: "etc/muster/a.yaml", text: header + "p2p.disable_dht: true\nk3s.args: [--disable=traefik]", isIsolated: true},
		{file: "etc/muster/a.yaml", text: header + "k3s.args: [--etcd-s3, --etcd-s3-bucket=customer]"},
		{file: "none", cmdline: "p2p.disable_dht=false"},
		{file: "none", cmdline: "p2p.network_token=customer"},
		{file: "none", cmdline: "cos.setup=https://customer.example"},
	} {
		root := t.TempDir()
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(root, c.file)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(root, c.file), []byte(c.text), 0o600))
		err := CheckIsolated(root, c.cmdline)
		if c.isIsolated {
			require.NoError(t, err, c)
			continue
		}
		require.ErrorIs(t, err, ErrNotIsolated, c)
		require.NotContains(t, err.Error(), "customer")
	}
}

func TestCheckIsolated_RefusesLinkThatOnlyTheMachineResolves(t *testing.T) {
	for link, target := range map[string]string{
		"etc/muster/site.yaml": "/usr/share/acme/site.yaml", "etc/muster": "/usr/share/acme", "usr/local": "/opt",
	} {
		root := t.TempDir()
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(root, link)), 0o755))
		require.NoError(t, os.Symlink(target, filepath.Join(root, link)))
		require.ErrorIs(t, CheckIsolated(root, ""), ErrNotIsolated, link)
	}
}

func TestCheckKept_RequiresTokenAndAdmin(t *testing.T) {
	key := newUserKey(t)
	for body, isValid := range map[string]bool{
		"p2p: {network_token: own, users: [{name: me, role: admin, key: " + key + "}]}":  true,
		"p2p: {network_token: own, users: [{name: me, role: viewer, key: " + key + "}]}": false,
		"p2p: {users: [{name: me, role: admin, key: " + key + "}]}":                      false,
	} {
		require.Equal(t, isValid, CheckKept(parse(t, []byte("#cloud-config\n"+body)), key) == nil, body)
	}
}

func TestCheckConfig_RefusesSiteThatCannotForm(t *testing.T) {
	key := newUserKey(t)
	for _, body := range []string{"p2p.join_only: true", "p2p.role: worker", "p2p.role: master", "p2p.auto.enable: false"} {
		require.Error(t, CheckConfig(isolate(t, body, 2, key), 2), body)
	}
}
