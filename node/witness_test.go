package node

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestWitnessPass_IsNotReadableByViewersOrWorkers(t *testing.T) {
	line := func(pass string) string { return "witness1-" + strings.Repeat("a", 26) + "." + pass + "@127.0.0.1:9" }
	configured, changed := strings.Repeat("e", 26), strings.Repeat("i", 26)
	a := newTestAgent(t, "node", loopbackConfig(testToken(t), "", 1))
	a.opts.Config.P2P.Witness = config.Secret(line(configured))
	a.start()
	a.waitUntil("it is a master", func() bool { return a.status().Role.IsMaster() })
	joined := a.member.Load()
	sealed := func() string {
		text, err := (&member.Secrets{Identity: a.identity}).Open(joined.ledger.View(), roles.SecretWitness)
		require.NoError(t, err)
		return text
	}
	requireHidden := func(pass string) {
		t.Helper()
		policy, err := api.Call(t.Context(), a.client(), api.GetPolicy, nil)
		require.NoError(t, err)
		require.Equal(t, roles.PublicWitnessSpec(line(pass)), policy.Witness)
		records, err := api.Call(t.Context(), a.client(), api.GetLedger, "")
		require.NoError(t, err)
		facts := site.Facts{Policy: member.PolicyOf(a.opts.Config)}
		readable, err := json.Marshal([]any{records, facts, a.status()})
		require.NoError(t, err)
		require.Contains(t, string(readable), policy.Witness)
		require.NotContains(t, string(readable), pass)
	}
	requireHidden(configured)
	a.waitUntil("the line is sealed", func() bool { return sealed() == line(configured) })

	require.NoError(t, a.apply("p2p.witness: "+line(changed)))
	requireHidden(changed)
	require.Equal(t, line(changed), sealed())

	withoutPass := roles.PublicWitnessSpec(line(changed))
	requireExit(t, api.ExitUsage, a.apply("p2p.witness: "+withoutPass+"9"))
	require.Equal(t, line(changed), sealed())

	require.NoError(t, a.apply("p2p.minimum_nodes: 1"))
	require.Empty(t, sealed())
}
