package cli

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestConfigValidate_WarnsWhenKubernetesIsOffTheMesh(t *testing.T) {
	for settings, warns := range map[string]bool{
		"":                                       false,
		"p2p.vpn.use: false":                     true,
		"p2p.vpn.create: false":                  true,
		"p2p.vpn.use: false\nk3s.enabled: false": false,
	} {
		r := muster(t, "#cloud-config\np2p.network_token: "+newToken(t)+"\n"+settings+"\n", "config", "validate", "-")
		require.Equal(t, api.ExitDone, r.code, r.complain)
		require.Equal(t, warns, strings.Contains(r.complain, offMeshWarning), settings)
	}
}

func TestConfigValidate(t *testing.T) {
	good := "#cloud-config\np2p:\n  network_token: " + newToken(t) + "\n"
	r := muster(t, good, "config", "validate", "-")
	require.Equal(t, api.ExitDone, r.code, r.complain)
	require.True(t, strings.HasPrefix(r.stdout, "standard input: valid\n  log in      nobody can: "), r.stdout)
	require.Equal(t, api.ExitDone, muster(t, "", "config", "validate", write(t, good), write(t, good)).code)

	for name, text := range map[string]string{
		"no header":         "p2p: {}\n",
		"empty":             "",
		"a wrong type":      "#cloud-config\np2p:\n  minimum_nodes: many\n",
		"an unknown key":    "#cloud-config\np2p:\n  network_tokn: x\n",
		"impossible":        "#cloud-config\np2p:\n  minimum_nodes: 0\n",
		"a malformed token": "#cloud-config\np2p:\n  network_token: muster1-x\n",
	} {
		t.Run(name, func(t *testing.T) {
			path := write(t, text)
			r := muster(t, "", "config", "validate", path)
			require.Equal(t, api.ExitUsage, r.code)
			require.Empty(t, r.stdout)
			require.Contains(t, r.complain, path)
			require.LessOrEqual(t, strings.Count(r.complain, "\n"), 4)
		})
	}
}

func TestConfigShowHidesSecrets(t *testing.T) {
	text := newToken(t)
	r := muster(t, "", "config", "show", "--config", write(t, "#cloud-config\np2p:\n  network_token: "+text+"\n"))
	require.Equal(t, api.ExitDone, r.code)
	require.NotContains(t, r.stdout, text)
	require.Contains(t, r.stdout, "network_token: redacted")
}

func TestConfigSchema(t *testing.T) {
	r := muster(t, "", "config", "schema")
	require.Equal(t, api.ExitDone, r.code)
	require.True(t, json.Valid([]byte(r.stdout)))
}
