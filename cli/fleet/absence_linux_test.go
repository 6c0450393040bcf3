package fleet

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
)

// firstRow returns the row of shop-0000.
func (f *simFleet) firstRow() fleet.Row {
	var rows []fleet.Row
	out := f.require(api.ExitOK, "", "fleet", "--sites", simName(0), "-o", "json").Stdout
	require.NoError(f.t, json.Unmarshal([]byte(out), &rows))
	return rows[0]
}

func (f *simFleet) requireFirstRow(state fleet.State, reason string) {
	f.t.Helper()
	row := f.firstRow()
	require.Equal(f.t, state, row.State, row.Reason)
	require.Contains(f.t, row.Reason, reason)
}

func (f *simFleet) waitForFirstRow(ok func(fleet.Row) bool) {
	f.t.Helper()
	require.Eventually(f.t, func() bool { return ok(f.firstRow()) }, time.Minute, 20*time.Millisecond)
}

func TestSites_ShowsSiteThatWasRebuiltWithReplacedToken(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	f := newSimFleet(t, 1)
	original := f.startAll(1)[0]
	rotated, err := token.Generate(token.Options{})
	require.NoError(t, err)
	original.with(func() { original.rotated = &rotated })
	f.requireFirstRow(fleet.StateHealthy, "new token")
	f.require(api.ExitOK, "", "fleet", "apply", "--yes")
	require.True(t, f.firstRow().IsQuiet())

	// The factory's token causes no conflict while the site runs, and is never accepted in its place.
	rebuilt := f.start(0, 0)
	f.waitForMachines(2)
	f.requireFirstRow(fleet.StateHealthy, "a token that the site has replaced")
	require.False(t, f.firstRow().IsQuiet())
	require.Contains(t, f.accept(api.ExitOK, simName(0)).Stdout, "accepted: 0")

	original.listener.Unregister()
	f.waitForMachines(1)
	f.requireFirstRow(fleet.StateRefused, "muster fleet cloud-config")
	f.accept(api.ExitTimeout, simName(0))
	f.require(api.ExitFailed, f.base, "--site", simName(0), "config", "apply", "-", "--yes")
	f.requireOnlyStatusRequests(rebuilt)
}

func TestSites_ShowsMachineWhoseTokenNoSiteFileKnows(t *testing.T) {
	f := newSimFleet(t, 1)
	old := f.startAll(1)[0]
	require.Equal(t, fleet.StateHealthy, f.firstRow().State)
	require.NoError(t, f.laptop.SaveSite(api.Site{
		Version: api.SiteVersion, Name: simName(0), Key: "00", Relays: []string{f.relay.Spec.String()},
	}))
	require.Contains(t, f.require(api.ExitOK, "", "fleet").Stderr, "match no site file (1), at 127.0.0.1")
	row := f.firstRow()
	require.Equal(t, fleet.StateNew, row.State)
	require.Zero(t, row.SeenAt, "the columns of the former site are gone")

	old.with(func() { old.name = simName(0) })
	f.requireFirstRow(fleet.StateNew, "") // any other site's machine could report that name
	f.accept(api.ExitTimeout, simName(0))
	f.requireOnlyStatusRequests(old)
}

func TestSites_TellsCausesOfAbsenceApart(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	f := newSimFleet(t, 1)
	f.requireFirstRow(fleet.StateNew, "Not installed yet")
	m := f.start(0, 0)
	f.waitForMachines(1)
	m.listener.Register(relay.Registration{Callers: []peer.ID{identitytest.PeerID(t, 1)}, Tag: m.tag, Proof: m.proof})
	f.waitForMachines(0)
	f.requireFirstRow(fleet.StateRefused, "does not accept your key")

	f.register(m, 0)
	f.waitForMachines(1)
	f.accept(api.ExitOK, "all")
	m.listener.Unregister()
	f.waitForMachines(0)
	f.requireFirstRow(fleet.StateOffline, "power")
	failure := f.require(api.ExitFailed, "", "--site", simName(0), "token", "show").Stderr
	require.Contains(t, failure, "power")
	require.NotContains(t, failure, "login")

	f.relay.Stop()
	f.requireFirstRow(fleet.StateUnknown, "Relay "+f.relay.Spec.Address+": dial tcp")
}

func TestSites_ReportsTwoMachinesWithOneIdentity(t *testing.T) {
	f := newSimFleet(t, 1)
	m := f.start(0, 0)
	f.waitForMachines(1)
	clone := relay.NewListener(relay.Client{Key: m.key}, []witness.Spec{f.relay.Spec}, nil)
	defer clone.Close()
	waitForState := func(want fleet.State) { f.waitForFirstRow(func(r fleet.Row) bool { return r.State == want }) }
	for _, otherwise := range []fleet.State{fleet.StateUnconfirmed, fleet.StateHealthy} {
		clone.Register(relay.Registration{Callers: []peer.ID{f.key.ID()}, Tag: m.tag, Proof: m.proof})
		require.Eventually(t, func() bool {
			listed, err := relay.Client{Key: f.key}.List(t.Context(), f.relay.Spec.String())
			return err == nil && listed[0].Duplicate.IsValid()
		}, time.Minute, 10*time.Millisecond)
		f.requireFirstRow(fleet.StateConflict, "two machines")
		f.accept(api.ExitRefused, simName(0))
		f.require(api.ExitRefused, f.base, "--site", simName(0), "config", "apply", "-", "--yes")
		f.require(api.ExitRefused, f.base, "--site", simName(0), "--node", "box", "node", "reboot")
		m.with(func() { require.NotContains(t, m.requests, api.ChangeConfig.Route) })
		clone.Unregister()
		waitForState(otherwise)
		f.accept(api.ExitOK, "all")
	}
}

func TestSitesAccept_NamesRelayThatItCannotReach(t *testing.T) {
	f := newSimFleet(t, 1)
	f.relay.Stop()
	require.Contains(t, f.accept(api.ExitTimeout, "all").Stderr, "Relay "+f.relay.Spec.Address+": dial tcp")
}

func TestSites_NamesMachineThatHasNotJoined(t *testing.T) {
	f := newSimFleet(t, 1)
	f.startAll(1)
	spare := f.start(0, 0)
	spare.with(func() { spare.site = "" })
	f.waitForMachines(2)
	f.requireFirstRow(fleet.StateHealthy, "not joined: box (192.168.1.7, behind 127.0.0.1)")
	require.False(t, f.firstRow().IsQuiet())
	f.requireOnlyStatusRequests(spare)
}
