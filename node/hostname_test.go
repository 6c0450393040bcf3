package node

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

func TestSanitizeHostname_ReturnsValidLabel(t *testing.T) {
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:n1"})
	require.NoError(t, err)
	unnamed := roles.DefaultHostname(roles.NodeID(id.ID().String()))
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
