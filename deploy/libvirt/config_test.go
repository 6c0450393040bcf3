package libvirt

import (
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

func complete(t *testing.T, body string, nodes int, adminKey string) *config.Config {
	t.Helper()
	text := []byte("#cloud-config\n" + body + "\n")
	cfg, _, err := config.Parse("given", text, nil)
	require.NoError(t, err, body)
	defaults, err := NewDefaults(nodes)
	require.NoError(t, err)
	text, err = defaults.Complete(text, cfg, adminKey)
	require.NoError(t, err, body)
	cfg, _, err = config.Parse("complete", text, nil)
	require.NoError(t, err, body)
	return cfg
}

func TestComplete_GeneratesSiteThatCanForm(t *testing.T) {
	key := newUserKey(t)
	for nodes, masters := range map[int]int{1: 1, 2: 1, 3: 3, 6: 3} {
		cfg := complete(t, "k3s.enabled: true", nodes, key)
		require.NoError(t, CheckConfig(cfg, nodes))
		require.Equal(t, masters, cfg.P2P.Masters())
		require.True(t, cfg.K3s.Enabled)
		require.Equal(t, firstVIP, cfg.KubeVIP.EIP)
		require.Equal(t, config.RemoteUsers{{Name: "libvirt-host", Role: "admin", Key: key}}, cfg.P2P.Users)
	}
}

func TestComplete_KeepsWhatIsSet(t *testing.T) {
	key := newUserKey(t)
	users := "k3s.enabled: true\np2p.users: [{name: anna, role: admin, key: " + key + "}]"
	require.Len(t, complete(t, users, 3, key).P2P.Users, 1)
	require.Len(t, complete(t, users, 3, newUserKey(t)).P2P.Users, 2)
	require.Equal(t, "own", complete(t, "p2p.network_token: own", 3, key).P2P.NetworkToken.Reveal())
	for _, body := range []string{"p2p.masters: 1", "p2p: {auto: {ha: {enable: false}}}"} {
		require.Equal(t, 1, complete(t, body, 3, key).P2P.Masters(), body)
	}
	for _, body := range []string{"kubevip.enable: false", "k3s.enabled: false"} {
		require.False(t, complete(t, body, 3, key).KubeVIP.Enable, body)
	}
}

func TestCheckConfig_RefusesSiteThatCannotForm(t *testing.T) {
	key := newUserKey(t)
	for _, body := range []string{
		"p2p.masters: 3", "p2p.auto.ha.enable: true", "p2p.minimum_nodes: 3", "p2p.join_only: true", "p2p.role: worker",
		"p2p.role: master", "p2p.auto.enable: false", "kubevip.eip: 192.168.178.200", "kubevip.eip: 192.168.177.11",
	} {
		require.Error(t, CheckConfig(complete(t, body, 2, key), 2), body)
	}
}
