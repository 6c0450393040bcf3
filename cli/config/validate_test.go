package config

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
)

func TestConfigValidate_WarnsWhenKubernetesIsOffTheMesh(t *testing.T) {
	for settings, warns := range map[string]bool{
		"":                                       false,
		"p2p.vpn.use: false":                     true,
		"p2p.vpn.create: false":                  true,
		"p2p.vpn.use: false\nk3s.enabled: false": false,
	} {
		r := clitest.Run(t, "#cloud-config\np2p.network_token: "+clitest.NewToken(t)+"\n"+settings+"\n", "config", "validate", "-")
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		require.Equal(t, warns, strings.Contains(r.Stderr, offMeshWarning), settings)
	}
}

func TestConfigValidate_WarnsOfSiteWithoutAdmin(t *testing.T) {
	const user = "p2p.users: [{name: anna, key: " + adminKey + ", role: "
	token := "p2p.network_token: " + clitest.NewToken(t) + "\n"
	for settings, warns := range map[string]bool{
		token:                     true,
		token + user + "viewer}]": true,
		token + user + "admin}]":  false,
		"k3s.enabled: true":       false, // a machine without a site
	} {
		r := clitest.Run(t, "#cloud-config\n"+settings+"\n", "config", "validate", "-")
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		require.Equal(t, warns, strings.Contains(r.Stderr, noAdminWarning), settings)
	}
}

func TestConfigValidate_WarnsOfKairosAgent(t *testing.T) {
	for step, warns := range map[string]bool{
		`{if: "kairos-agent state get boot | grep -q active_boot", commands: [date]}`:  true,
		`{if: '[ "$(kairos-agent state get boot)" = active_boot ]', commands: [date]}`: true,
		`{commands: [date, "date && /usr/bin/kairos-agent upgrade"]}`:                  true,
		`{commands: ["systemctl mask kairos-agent", "touch /run/kairos-agent.done"]}`:  false,
	} {
		r := clitest.Run(t, "#cloud-config\nstages: {boot: ["+step+"]}\n", "config", "validate", "-")
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		require.Equal(t, warns, strings.Contains(r.Stderr, "runs kairos-agent"), step)
	}
}

func TestConfigValidate_AcceptsValidAndRejectsInvalid(t *testing.T) {
	good := "#cloud-config\np2p:\n  network_token: " + clitest.NewToken(t) + "\n"
	r := clitest.Run(t, good, "config", "validate", "-")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.True(t, strings.HasPrefix(r.Stdout, "standard input: valid\n  login       none: "), r.Stdout)
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "config", "validate", clitest.WriteConfig(t, good), clitest.WriteConfig(t, good)).Code)

	for name, text := range map[string]string{
		"no header":         "p2p: {}\n",
		"empty":             "",
		"a wrong type":      "#cloud-config\np2p:\n  minimum_nodes: many\n",
		"an unknown key":    "#cloud-config\np2p:\n  network_tokn: x\n",
		"impossible":        "#cloud-config\np2p:\n  minimum_nodes: 0\n",
		"a malformed token": "#cloud-config\np2p:\n  network_token: muster1-x\n",
	} {
		t.Run(name, func(t *testing.T) {
			path := clitest.WriteConfig(t, text)
			r := clitest.Run(t, "", "config", "validate", path)
			require.Equal(t, api.ExitUsage, r.Code)
			require.Empty(t, r.Stdout)
			require.Contains(t, r.Stderr, path)
			require.LessOrEqual(t, strings.Count(r.Stderr, "\n"), 4)
		})
	}
}

func TestConfigShow_RedactsSecrets(t *testing.T) {
	text := clitest.NewToken(t)
	r := clitest.Run(t, "", "config", "show", "--config", clitest.WriteConfig(t, "#cloud-config\np2p:\n  network_token: "+text+"\n"))
	require.Equal(t, api.ExitOK, r.Code)
	require.NotContains(t, r.Stdout, text)
	require.Contains(t, r.Stdout, "network_token: redacted")
}

func TestConfigSchema_PrintsValidJSON(t *testing.T) {
	r := clitest.Run(t, "", "config", "schema")
	require.Equal(t, api.ExitOK, r.Code)
	require.True(t, json.Valid([]byte(r.Stdout)))
}
