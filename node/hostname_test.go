package node

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/identity"
)

func TestSanitizeHostname_ReturnsValidLabel(t *testing.T) {
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:n1"})
	require.NoError(t, err)
	unnamed := identity.DefaultHostname(id.ID())
	for hostname, want := range map[string]string{
		"n1":                    "n1",
		"Server1.example.com":   "server1",
		"under_score":           "under-score",
		"-":                     unnamed,
		"":                      unnamed,
		"\u00fc":                unnamed,
		"evil\x1b[2J":           "evil--2j",
		strings.Repeat("a", 64): strings.Repeat("a", 63),
	} {
		require.Equal(t, want, sanitizeHostname(hostname, id.ID()))
	}
}

func TestRenameWarning_ReportsIgnoredHostname(t *testing.T) {
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:n1"})
	require.NoError(t, err)
	self := id.ID().String()
	for _, same := range []string{"", "n1", "N1.example.com"} {
		require.Empty(t, RenameWarning(same, self, "n1"), same)
	}
	require.Empty(t, RenameWarning("till", self, ""), "it has no name yet")
	require.Empty(t, RenameWarning(identity.DefaultHostname(id.ID()), self, "n1"), "nobody gave it another name")
	require.Equal(t, condition.HostnameIgnored.New("hostname", "till", "name", "n1"), RenameWarning("till", self, "n1"))
}
