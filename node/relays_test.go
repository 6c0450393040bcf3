package node

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/roles"
)

func TestRelays_LaptopReachesMasterAndWorkerWhileOneRelayHangs(t *testing.T) {
	t.Parallel()
	ctx, token := t.Context(), testToken(t)
	r := relaytest.Start(t, token)
	relays := "  relays: [" + r.Spec.String() + "]\n"
	master := newTestAgent(t, "master", loopbackConfig(token, "", 1)+relays)
	master.start()
	master.waitUntil("it is a master", func() bool { return master.status().Role.IsMaster() })
	worker := newTestAgent(t, "worker", workerConfig(token, master.bootstrap())+relays)
	worker.start()
	worker.waitUntil("it is running", func() bool { return worker.phase().Phase == api.PhaseRunning })

	root := master.client()
	defer root.Close()
	laptop := client.Config{Dir: t.TempDir()}
	key, err := laptop.Key()
	require.NoError(t, err)
	user := api.UserRequest{ID: key.ID().String(), Name: "anna", Role: roles.LevelViewer}
	master.waitUntil("users can be added", func() bool { return do(root, api.AddUser, user) == nil })
	listed := func() int {
		machines, err := relay.Client{Key: key}.List(ctx, r.Spec.String())
		require.NoError(t, err)
		return len(machines)
	}
	master.waitUntil("only the master is registered", func() bool { return listed() == 1 && worker.relays.IsStandby() })
	worker.waitUntil("it knows the user", func() bool { _, ok := worker.LookupUser(roles.NodeID(user.ID)); return ok })
	require.True(t, observer{master.Agent}.ReachesRelay([]string{r.Spec.Key()}))
	require.False(t, observer{master.Agent}.ReachesRelay([]string{"another"}))

	onLAN, err := api.Call(ctx, root, api.GetSite, nil)
	require.NoError(t, err)
	require.Equal(t, []string{r.Spec.String()}, onLAN.Relays)
	onLAN.Relays = append([]string{relaytest.Hung(t)}, onLAN.Relays...)
	outside := onLAN
	outside.Members, outside.MDNSLabel = slices.Clone(onLAN.Members), ""
	for i := range outside.Members {
		outside.Members[i].Addresses = nil
	}
	query := func(site api.Site, node string) (string, error) {
		require.NoError(t, laptop.SaveSite(site))
		pool := laptop.ClientPool(site.Name)
		defer pool.Close()
		status, err := api.Call(ctx, pool.Client(node), api.GetStatus, nil)
		return status.Hostname, err
	}
	requireReached := func(site api.Site) {
		t.Helper()
		for node, want := range map[string]string{"": "master", "master": "master", "worker": "worker"} {
			got, err := query(site, node)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	}
	requireReached(outside)

	require.NoError(t, do(root, api.RemoveUser, user.ID))
	master.waitUntil("the relay knows", func() bool { return listed() == 0 })
	outside.Relays = outside.Relays[1:]
	_, err = query(outside, "master")
	requireExit(t, api.ExitRefused, err)
	require.NoError(t, do(root, api.AddUser, user))
	master.waitUntil("the relay knows", func() bool { return listed() == 1 })
	worker.waitUntil("it knows the user", func() bool { _, ok := worker.LookupUser(roles.NodeID(user.ID)); return ok })

	r.Stop()
	master.waitUntil("it reports the relay", func() bool { return master.has(condition.RelayUnreachable) })
	requireReached(onLAN)
	_, err = query(outside, "master")
	require.ErrorIs(t, err, api.ErrNoAgent)
	require.ErrorContains(t, err, "Relay "+r.Spec.Address)
}
