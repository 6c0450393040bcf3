package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRelays_AreValidated(t *testing.T) {
	line := func(key string) string {
		return "relay1-" + strings.Repeat(key, 26) + "@r-" + key + ":443"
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
		strings.Replace(line("a"), "relay1-", "witness1-", 1),
	} {
		_, err := load("  relays: [" + bad + "]")
		require.ErrorContains(t, err, "p2p.relays")
	}

	one, both := valid("  relays: ["+line("a")+"]"), valid("  relays: ["+line("a")+", "+line("i")+"]")
	require.Contains(t, string(both.Redacted()), line("i"))
	require.Subset(t, both.ExternalHosts(), []string{"r-a", "r-i"})

	require.Empty(t, noteRelayChange(both, one))
	require.Empty(t, noteRelayChange(one, valid("  relays: []")))
	require.NotEmpty(t, noteRelayChange(one, valid("")))
	require.NotEmpty(t, noteRelayChange(one, valid("  relays:")))
	require.NotEmpty(t, noteRelayChange(one, valid("  relays: ["+line("i")+"]")))
}
