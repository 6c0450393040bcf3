package fleet

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/node"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

func (m *simMachine) member() api.SiteMember {
	return api.SiteMember{ID: m.id, Hostname: m.hostname, Master: true}
}

// revoke treats every peer as an etcd member.
func (m *simMachine) revoke(_ context.Context, req api.RevokeRequest) (api.RevokeResult, error) {
	result := api.RevokeResult{ID: req.Node, HasClusterKeys: true}
	for _, p := range m.peers {
		if p.ID == req.Node || p.Hostname == req.Node {
			result.ID, result.Hostname, result.NeedsRemoval = p.ID, p.Hostname, true
		}
	}
	switch {
	case !req.Confirm:
		return result, nil
	case result.NeedsRemoval:
		return result, api.ErrRefused
	}
	next, err := token.Generate(token.Options{})
	m.rotated, result.Token = &next, next.Encode()
	return result, err
}

func (m *simMachine) removePeer(_ context.Context, req api.ChangeRequest) (api.Change, error) {
	change := api.Change{ID: req.Node, State: api.ChangeDone, Volumes: []string{"shop/db"}}
	if !req.Confirm {
		return change, nil
	}
	if err := api.CheckVolumeLoss(change.Volumes, req.LoseVolumes); err != nil {
		return change, err
	}
	m.peers = slices.DeleteFunc(m.peers, func(p api.SiteMember) bool { return p.ID == req.Node })
	return change, nil
}

// join starts a second master for shop-0000, named box-2. listed is the number of machines afterwards.
func (f *simFleet) join(first *simMachine, listed int) *simMachine {
	// It is a later addition, so accepting it rotates no token. Simulated masters would not share the new one.
	dir, err := fleet.OpenDirectory(f.laptop)
	require.NoError(f.t, err)
	require.NoError(f.t, dir.MarkFactoryToken(simName(0), ""))

	second := f.start(0, 0)
	second.with(func() {
		second.site, second.hostname, second.peers = first.site, "box-2", []api.SiteMember{first.member()}
	})
	first.with(func() { first.peers = []api.SiteMember{second.member()} })
	f.waitForMachines(listed)
	return second
}

func (f *simFleet) pins(site int) string {
	return f.read(f.laptop.SitesDir(), client.SiteFile(simName(site)))
}

// atFirstSite runs a command with --site shop-0000, and returns its standard output.
func (f *simFleet) atFirstSite(code int, args string) string {
	f.t.Helper()
	return f.require(code, f.base, strings.Fields("--site shop-0000 "+args)...).Stdout
}

const revokeSecond = "node revoke box-2 --yes --lose-volumes shop/db"

func TestSitesAccept_PinsSpareWhichIsNoConflict(t *testing.T) {
	f := newSimFleet(t, 1)
	spare := f.join(f.startAll(1)[0], 2)
	f.requireFirstRow(fleet.StateHealthy, "box-2 has joined. Run `muster fleet accept shop-0000`")
	f.require(api.ExitOK, "", "fleet", "apply", "--yes")
	f.atFirstSite(api.ExitUsage, "--node box-2 nodes")
	require.NotContains(t, f.pins(0), spare.id)
	f.requireOnlyStatusRequests(spare)

	require.Contains(t, f.accept(api.ExitOK, "shop-0000").Stderr, "box-2 has joined")
	f.atFirstSite(api.ExitOK, "--node box-2 nodes")
	require.True(t, f.firstRow().IsQuiet())
}

func TestSitesAccept_ConfirmsRecovery(t *testing.T) {
	f := newSimFleet(t, 1)
	m := f.startAll(1)[0]
	m.with(func() { m.generation = 1 << 32 })
	f.requireFirstRow(fleet.StateConflict, "recovery")
	f.accept(api.ExitOK, "all")
	f.atFirstSite(api.ExitRefused, "config apply - --dry-run")
	f.accept(api.ExitOK, "shop-0000")
	f.atFirstSite(api.ExitOK, "config apply - --dry-run")
}

// The thief recovers the ledger on his machine, and removes the other one.
func TestNodeRevoke_KeepsStolenMasterFromReplacingSite(t *testing.T) {
	f := newSimFleet(t, 2)
	machines := f.startAll(2)
	genuine, stolen := machines[0], f.join(machines[0], 3)
	f.accept(api.ExitOK, "shop-0000")
	before, otherBefore := f.pins(0), f.pins(1)
	require.Equal(t, []fleet.State{fleet.StateHealthy, fleet.StateHealthy}, f.states()) // apply finds these in the cache
	stolen.with(func() { stolen.generation, stolen.peers = 1<<32, nil })

	f.write("base.yaml", f.base+"applications.values.till: {password: SHARED, colour: red}\nupgrade.ring_wait: off\n")
	f.write("sites/shop-0000.yaml", "applications.values.till: {paymentToken: NEW}\n")
	f.require(api.ExitTimeout, "", "fleet", "apply", "--yes")
	machines[1].with(func() { require.Contains(t, machines[1].config, "SHARED") })
	f.requireFirstRow(fleet.StateConflict, "box-2")
	f.accept(api.ExitRefused, "shop-0000")
	f.atFirstSite(api.ExitRefused, "config apply - --dry-run")
	genuine.with(func() { genuine.users = append(genuine.users, api.User{ID: "b", Name: "ben", Role: roles.LevelAdmin}) })
	f.atFirstSite(api.ExitOK, "user remove ben")
	f.requireOnlyStatusRequests(stolen)

	stolen.with(func() { stolen.generation = 0 }) // he hides his recovery
	f.atFirstSite(api.ExitRefused, "config apply - --dry-run")

	// These do not name his machine, so either master may be asked.
	f.atFirstSite(api.ExitRefused, "node revoke --yes "+machines[1].id)
	f.atFirstSite(api.ExitRefused, "node revoke --yes "+f.key.ID().String())

	stolen.with(func() { stolen.requests = nil })
	f.atFirstSite(api.ExitOK, "node revoke box-2 --dry-run")
	f.atFirstSite(api.ExitUsage, "--node box-2 "+revokeSecond)
	require.Equal(t, before, f.pins(0))
	var result node.Revocation
	require.NoError(t, json.Unmarshal([]byte(f.atFirstSite(api.ExitOK, revokeSecond+" -o json")), &result))
	require.Equal(t, []fleet.Secret{
		{Path: "applications.values.till.password", File: "base.yaml", OtherSites: 1},
		{Path: "applications.values.till.paymentToken", File: "sites/shop-0000.yaml"},
	}, result.Secrets)
	require.Contains(t, result.Rebuild, "muster fleet cloud-config shop-0000 --rebuild")
	require.Empty(t, result.Token)
	f.require(api.ExitOK, "", "fleet", "apply", "--yes")
	genuine.with(func() { require.Contains(t, genuine.config, "NEW") })
	require.Equal(t, otherBefore, f.pins(1))

	// A clone that has not pulled.
	f.write(client.SiteFile("shop-0000"), before)
	f.write(fleet.DenyFile, "")
	f.atFirstSite(api.ExitOK, "config apply - --dry-run")
	stolen.with(func() { require.Empty(t, stolen.requests) })
}

func TestNodeRevoke_BlocksSecretsUntilSiteHasFollowed(t *testing.T) {
	f := newSimFleet(t, 1)
	genuine := f.startAll(1)[0]
	stolen := f.join(genuine, 2) // a spare that was never accepted
	refusal := f.require(api.ExitTimeout, "", "--site", "shop-0000", "node", "revoke", "box-2", "--yes").Stderr
	require.Contains(t, refusal, "--lose-volumes shop/db")
	require.NotContains(t, refusal, "site recover", "the site has a quorum")
	f.requireFirstRow(fleet.StateConflict, "node revoke "+stolen.id)
	f.atFirstSite(api.ExitRefused, "config apply - --dry-run")
	f.atFirstSite(api.ExitOK, revokeSecond)
	f.atFirstSite(api.ExitOK, "config apply - --dry-run")
	stolen.with(func() { require.Empty(t, stolen.requests) })
}

func TestNodeRevoke_RefusesNameThatPinsAndSiteDisagreeAbout(t *testing.T) {
	f := newSimFleet(t, 1)
	first := f.startAll(1)[0]
	f.join(first, 2)
	f.accept(api.ExitOK, "shop-0000")
	before := f.pins(0)
	f.join(first, 3) // a spare has taken the name
	f.atFirstSite(api.ExitUsage, revokeSecond)
	require.Equal(t, before, f.pins(0))
}

func TestNodeRevoke_GivesNewTokenToSiteThatWasStolenWhole(t *testing.T) {
	f := newSimFleet(t, 1)
	stolen := f.startAll(1)[0]
	stolen.with(func() { stolen.requests = nil })
	f.atFirstSite(api.ExitOK, "node revoke box --yes")
	f.requireFirstRow(fleet.StateOffline, "--rebuild")
	rebuild := func() string {
		return f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0000", "--rebuild").Stdout
	}
	file := rebuild()
	require.NotContains(t, file, f.token(0).Encode())
	require.Equal(t, file, rebuild())
	f.accept(api.ExitTimeout, "shop-0000")
	stolen.with(func() { require.Empty(t, stolen.requests) })
}

func TestFleetCloudConfig_WarnsBeforeRebuildOfRunningSite(t *testing.T) {
	f := newSimFleet(t, 1)
	f.startAll(1)
	require.NotContains(t, f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0000").Stderr, "still running")
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0000", "--rebuild").Stderr, "still running")
}

func TestSitesApply_KeepsFormerRelayUntilSiteHasMoved(t *testing.T) {
	f := newSimFleet(t, 2)
	f.startAll(1)
	moved := "127.0.0.1:1"
	f.write("base.yaml", strings.Replace(f.base, f.relay.Spec.Address, moved, 1))
	f.require(api.ExitTimeout, "", "fleet", "apply", "--yes")
	require.Contains(t, f.pins(0), moved)
	require.NotContains(t, f.pins(0), f.relay.Spec.Address)
	require.Contains(t, f.pins(1), moved)
	require.Contains(t, f.pins(1), f.relay.Spec.Address)
}

func TestSites_MasterCannotPassUserOffAsNode(t *testing.T) {
	f := newSimFleet(t, 1)
	m, bob := f.startAll(1)[0], identitytest.PeerID(t, 1).String()
	f.write("base.yaml", f.base+adminLine("bob", bob))
	m.with(func() { m.peers = []api.SiteMember{{ID: bob, Hostname: "box-2"}} })
	f.accept(api.ExitRefused, "shop-0000")
	f.atFirstSite(api.ExitRefused, revokeSecond)
	require.NotContains(t, f.pins(0), bob)
}
