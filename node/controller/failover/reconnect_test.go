package failover

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// fakeConnections counts the open connections by server.
type fakeConnections map[netip.Addr]int

func (f fakeConnections) Count(server netip.Addr) (int, error) { return f[server], nil }

func (f fakeConnections) Abort(server netip.Addr) error {
	f[server] = 0
	return nil
}

func TestReconnector_AbortsConnectionsOnlyToSilentMaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost, online := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
		connections, answers, probes := fakeConnections{lost: 3, online: 1}, true, 0
		r := &Reconnector{
			Env: controllertest.Env(nil), Connections: connections,
			Probe: func(context.Context, netip.Addr) bool { probes++; return answers },
		}
		check := func() time.Duration { return r.check(t.Context(), []netip.Addr{lost}).Next }

		check()
		check()
		require.Equal(t, 3, connections[lost], "only the master's agent has stopped")
		require.Equal(t, 1, probes)

		answers = false
		time.Sleep(answeringInterval)
		check()
		require.Equal(t, fakeConnections{lost: 0, online: 1}, connections)
		check()
		require.Equal(t, 2, probes, "no probe without a connection")

		connections[lost] = 1 // the load balancer tries the master again
		require.Positive(t, check())
		require.Zero(t, connections[lost])

		require.Zero(t, r.check(t.Context(), nil).Next)
	})
}

func TestSuspectedMasters_AreKeptByMastersAndIsolatedWorkers(t *testing.T) {
	lan := controllertest.NewLANSite(t)
	lan.Join("w1", roles.Worker)
	for _, name := range []string{"m1", "w1"} {
		lan.Publish(name, site.Facts{Hostname: name})
		s := lan.SnapshotOf(name)
		require.Empty(t, suspectedMasters(s, s), name)
	}
}

func TestSuspectedMasters_AreLeftAtFirstSuspicion(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.snapshot.Self = r.ids["w1"]
		require.Empty(t, suspectedMasters(&r.snapshot, r))
		r.nodes["m2"].isSuspect = true
		require.Equal(t, []netip.Addr{r.nodes["m2"].address}, suspectedMasters(&r.snapshot, r))
	})
}
