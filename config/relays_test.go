package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRelays_AreValidatedAndNeverShowTheirPass(t *testing.T) {
	pass := strings.Repeat("e", 26)
	line := func(key string) string {
		return "relay1-" + strings.Repeat(key, 26) + "." + pass + "@r-" + key + ":443"
	}
	load := func(relays string) (*Config, error) {
		c, _, err := Parse("site.yaml", []byte("#cloud-config\np2p:\n  loglevel: info\n"+relays), checkTestToken)
		return c, err
	}
	valid := func(relays string) *Config {
		c, err := load(relays)
		require.NoError(t, err)
		return c
	}
	for _, bad := range []string{
		line("a") + ", " + line("a"), strings.TrimSuffix(line("a"), ":443"), "r1.example:443",
		strings.Replace(line("a"), "relay1-", "witness1-", 1), // workers would get the witness's pass
	} {
		_, err := load("  relays: [" + bad + "]")
		require.ErrorContains(t, err, "p2p.relays")
		require.NotContains(t, err.Error(), pass)
	}

	one, both := valid("  relays: ["+line("a")+"]"), valid("  relays: ["+line("a")+", "+line("i")+"]")
	shown := fmt.Sprintf("%s %+v %#[2]v %v %s", both.Redacted(), both.P2P, Diff(one, both, true, false),
		MaskSecrets("+    - "+line("a")+"\n"))
	require.Contains(t, shown, "r-i:443")
	require.NotContains(t, shown, pass)
	require.Subset(t, both.ExternalHosts(), []string{"r-a", "r-i"})

	require.Empty(t, noteRelayChange(both, one))
	require.Empty(t, noteRelayChange(one, valid("  relays: []")))
	require.NotEmpty(t, noteRelayChange(one, valid("")))
	require.NotEmpty(t, noteRelayChange(one, valid("  relays:")))
	require.NotEmpty(t, noteRelayChange(one, valid("  relays: ["+line("i")+"]")))
}
