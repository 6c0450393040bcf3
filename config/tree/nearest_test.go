package tree

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNearest_SuggestsIntendedKey(t *testing.T) {
	p2p := []string{
		"auto", "bootstrap", "dht_enabled", "disable_dht", "dns", "dynamic_roles", "join_only", "lan", "loglevel",
		"minimum_nodes", "network_id", "network_token", "replace_after", "role", "vpn",
	}
	for word, want := range map[string]string{
		"network_tokn": "network_token", "networkToken": "network_token",
		"network-id": "network_id", "minimun_nodes": "minimum_nodes",
		"nds": "dns", "vnp": "vpn", "Auto": "auto", "xyzzy": "", "": "", strings.Repeat("a", 100): "",
	} {
		got, found := Nearest(word, p2p)
		require.Equal(t, want, got, word)
		require.Equal(t, want != "", found, word)
	}
}

func TestSafeKey_HidesPossibleSecrets(t *testing.T) {
	for given, want := range map[string]string{
		"network_token": "network_token", "network_token:abc": "network_token…", "a b": "a…", "": "", "é": "…",
		strings.Repeat("a", 33): "(a key of 33 characters)", strings.Repeat("a", 33) + "=": "(a key of 33 characters)",
	} {
		require.Equal(t, want, SafeKey(given))
	}
}
