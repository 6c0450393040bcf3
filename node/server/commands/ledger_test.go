package commands

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

func TestLedgerEntries_RedactsSecrets(t *testing.T) {
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	c := &Commands{Ledger: fakeLedger{proposed: sitetest.NewLedger(self, decisions.NewView(5,
		roles.Entry{Key: roles.SecretKey("agent-token"), Value: []byte(`{"to":["x"],"age":"AAAA"}`), Index: 3},
		roles.Entry{Key: roles.KeyCounter, Value: []byte(`{"next":3}`), Index: 4},
		roles.Entry{Key: "newer/kind", Value: []byte("\xffno JSON"), Index: 5},
	))}}
	rows, err := c.LedgerEntries(t.Context(), "")
	require.NoError(t, err)
	text, err := json.Marshal(rows)
	require.NoError(t, err)
	require.NotContains(t, string(text), "AAAA")
	shown := map[string]any{}
	for _, row := range rows {
		shown[row.Key] = row.Value
	}
	require.Equal(t, "sealed", shown[roles.SecretKey("agent-token")])
	require.Equal(t, map[string]any{"next": 3.0}, shown[roles.KeyCounter])
	rows, err = c.LedgerEntries(t.Context(), "none")
	require.NoError(t, err)
	require.NotNil(t, rows, "an empty list is [] in JSON")
}
