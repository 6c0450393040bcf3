package fleet

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

// shop-0001 is not installed yet. The attacker has its cloud-config, and registers with the relay from anywhere.
func TestSites_SendsOnlyStatusRequestsToUnconfirmedSite(t *testing.T) {
	f := newSimFleet(t, 2)
	genuine, impostor := f.startAll(1)[0], f.start(1, 1)
	f.waitForMachines(2)
	file := f.base + "k3s: {env: {AWS_SECRET_ACCESS_KEY: FLEET-WIDE-MASTER-SECRET}}\n"
	f.write("base.yaml", file)
	require.Regexp(t, "shop-0001 .* not been accepted", f.require(api.ExitTimeout, "", "fleet", "diff").Stdout)
	f.require(api.ExitTimeout, "", "fleet", "apply", "--yes")
	f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0001")
	f.require(api.ExitRefused, "", "--sites", "all", "token", "rotate", "--once", "x", "--yes")
	genuine.with(func() { require.Contains(t, genuine.config, "MASTER-SECRET") })

	f.require(api.ExitOK, "", "fleet", "accept", "all", "--dry-run")
	f.require(api.ExitUsage, "", "fleet", "accept", "all")
	for _, args := range []string{
		"config apply - --dry-run", "kubeconfig", "support --out -",
		"--node box node reboot", "--node box ssh --stdio", "--node box ssh --rescue",
	} {
		r := f.require(api.ExitRefused, file, strings.Fields("--site shop-0001 "+args)...)
		require.Contains(t, r.Stderr, "muster fleet accept shop-0001", args)
	}
	require.Error(t, f.laptop.Forward(t.Context(), "shop-0001", func() { t.Error("kubectl's tunnel is open") }))
	require.Equal(t, []fleet.State{fleet.StateUnconfirmed, fleet.StateHealthy}, f.states())
	f.requireOnlyStatusRequests(impostor)
}

func TestSitesAccept_PinsSelectedSitesUnlessContested(t *testing.T) {
	f := newSimFleet(t, 5) // ring 0 has the even ones, and shop-0004 is not installed
	first := f.start(0, 0)
	for _, i := range []int{1, 2, 2, 3} {
		f.start(i, i)
	}
	f.waitForMachines(5)
	var plan []fleet.ClaimRow
	out := f.require(api.ExitOK, "", "fleet", "accept", "ring=0", "--dry-run", "-o", "json").Stdout
	require.NoError(t, json.Unmarshal([]byte(out), &plan))
	require.Len(t, plan, 3)
	require.Equal(t, fleet.ClaimRow{
		Site: "shop-0000", Action: fleet.ClaimAccept, ID: first.site, Master: first.id,
		Addresses: []string{"127.0.0.1"}, Serials: []string{"SN-" + first.id},
	}, plan[0])
	require.Equal(t, []fleet.ClaimAction{fleet.ClaimRefuse, fleet.ClaimRefuse},
		[]fleet.ClaimAction{plan[1].Action, plan[2].Action})

	shown := f.accept(api.ExitRefused, "ring=0").Stderr
	for _, want := range []string{first.site, "127.0.0.1", "SN-" + first.id, "shop-0004"} {
		require.Contains(t, shown, want)
	}
	f.accept(api.ExitTimeout, "shop-0004")
	require.Equal(t, []fleet.State{fleet.StateConflict, fleet.StateHealthy}, f.states("--sites", "shop-000[02]"))
	require.Equal(t, []fleet.State{fleet.StateUnconfirmed, fleet.StateUnconfirmed}, f.states("--sites", "ring=1"))

	f.accept(api.ExitOK, "ring=1")
	f.require(api.ExitOK, "", "--sites", "ring=1", "config", "status")
	f.require(api.ExitOK, "", "fleet", "accept", "shop-0001") // nothing is left to confirm
}

// The attacker has only the cloud-config.
func TestSitesAccept_KeepsPinnedSiteWhileItResponds(t *testing.T) {
	f := newSimFleet(t, 1)
	genuine, impostor := f.startAll(1)[0], f.start(0, 0)
	f.waitForMachines(2)
	f.accept(api.ExitRefused, "shop-0000")
	f.require(api.ExitRefused, f.base, "--site", "shop-0000", "config", "apply", "-", "--dry-run")
	f.require(api.ExitOK, "", "--sites", "all", "token", "rotate", "--once", "after-factory", "--yes")
	genuine.with(func() { require.NotEmpty(t, genuine.rotations) })
	f.requireOnlyStatusRequests(impostor)
}

func TestSitesAccept_RefusesIDOfAnotherSite(t *testing.T) {
	f := newSimFleet(t, 2)
	victim, hostile := f.startAll(1)[0], f.start(1, 1)
	hostile.with(func() { hostile.site = victim.site })
	f.waitForMachines(2)
	f.accept(api.ExitRefused, "all")
	f.require(api.ExitRefused, "", "--site", "shop-0001", "config", "status")
}

// The master of shop-0000 is compromised, and reports the ID of shop-0001 as its own.
func TestSites_MasterCannotObtainConfirmationForAnotherSite(t *testing.T) {
	f := newSimFleet(t, 2)
	machines := f.startAll(2)
	hostile, victim := machines[0], machines[1]
	hostile.with(func() {
		hostile.site = victim.site
		hostile.generation = 1 << 32
	})
	require.Equal(t, []fleet.State{fleet.StateConflict, fleet.StateHealthy}, f.states())
	f.accept(api.ExitRefused, "shop-0000")
	hostile.with(func() { require.NotContains(t, hostile.requests, api.ConfirmRecovery.Route) })

	hostile.with(func() { hostile.site = "merged" })
	f.accept(api.ExitOK, "shop-0000")
	require.Equal(t, []fleet.State{fleet.StateHealthy, fleet.StateHealthy}, f.states())
}

func TestFleetAccept_ReplacesFactoryTokenOnceAllMachinesArePinned(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	f := newSimFleet(t, 1)
	f.write(fleet.InventoryFile, "name,boxes\nshop-0000,2\n")
	m := f.startAll(1)[0]
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "apply", "--yes").Stderr, "factory token")
	m.with(func() {
		require.Empty(t, m.rotations)
		m.peers = []api.SiteMember{{ID: identitytest.PeerID(t, 1).String(), Hostname: "second"}}
		m.rotationErr = errors.New("the response is lost")
	})
	f.accept(api.ExitTimeout, "shop-0000")
	f.accept(api.ExitOK, "all")
	f.accept(api.ExitOK, "shop-0000")
	require.NotContains(t, f.require(api.ExitOK, "", "fleet", "apply", "--yes").Stderr, "factory token")
	m.with(func() {
		require.Len(t, m.rotations, 1)
		m.site = "rebuilt"
		m.rotationErr = nil
	})
	f.accept(api.ExitOK, "shop-0000")

	dir, err := fleet.OpenDirectory(f.laptop)
	require.NoError(t, err)
	recorded, err := dir.OfflineToken(fleet.Desired{Site: dir.Sites()[0]}, false)
	require.NoError(t, err)
	m.with(func() {
		require.Len(t, m.rotations, 2)
		require.Equal(t, m.rotated.SiteKey(), recorded.SiteKey())
	})
}
