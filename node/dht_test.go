package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p"
	dht "github.com/libp2p/go-libp2p-kad-dht"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/systemtest"
)

func TestAgent_FoundsSiteThroughDHTDiscovery(t *testing.T) {
	systemtest.Slow(t)
	t.Parallel()
	h, err := libp2p.New(libp2p.ListenAddrStrings("/ip4/127.0.0.1/tcp/0"), libp2p.DisableRelay(),
		libp2p.DisableMetrics())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, h.Close()) })
	kad, err := dht.New(t.Context(), h, dht.Mode(dht.ModeServer), dht.DisableAutoRefresh(), dht.BootstrapPeers())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, kad.Close()) })

	text := loopbackConfig(testToken(t), "", 2) + fmt.Sprintf("  dht_bootstrap: [%s/p2p/%s]\n", h.Addrs()[0], h.ID())
	a, b := newTestAgent(t, "n1", text), newTestAgent(t, "n2", text)
	a.start()
	b.start()
	// A node queries the DHT after 20 to 40 s without peers.
	require.Eventually(t, func() bool {
		return a.phase().Phase == api.PhaseRunning && b.phase().Phase == api.PhaseRunning && a.status().Members == 2 &&
			b.status().Members == 2
	}, 4*waitFor, 100*time.Millisecond)
	require.Equal(t, a.status().Site, b.status().Site)
}
