package fleet

import (
	"encoding/base64"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
)

// oldClone copies the directory, and returns a function that sends that copy's roster and returns the warnings.
func (f *simFleet) oldClone() (sync func(code int) string) {
	dir := f.t.TempDir()
	require.NoError(f.t, os.CopyFS(dir, os.DirFS(f.laptop.SitesDir())))
	return func(code int) string {
		f.t.Setenv(client.SitesEnv, dir)
		defer f.t.Setenv(client.SitesEnv, f.laptop.SitesDir())
		return f.require(code, "", "relay", "sync").Stderr
	}
}

func (f *simFleet) relayError(user *identity.Identity) error {
	_, err := relay.Client{Key: user}.List(f.t.Context(), f.relay.Spec.String())
	return err
}

func TestRelaySync_OldCloneUndoesNothing(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	f := newSimFleet(t, 2)
	machines, sync := f.startAll(2), f.oldClone()
	f.require(api.ExitOK, "", "--sites", simName(0), "token", "rotate", "--once", "x", "--yes")
	f.require(api.ExitOK, "", "fleet", "remove", simName(1), "--yes")
	f.write(fleet.InventoryFile, "name,ring\nshop-0000,0\nshop-0002,0\n")
	f.addSites()
	require.Contains(t, sync(api.ExitTimeout), "refuses these entries: shop-0000, shop-0001")
	require.NotContains(t, f.require(api.ExitOK, "", "fleet").Stderr, "roster")
	f.requireFirstRow(fleet.StateHealthy, "")

	for _, m := range machines {
		m.listener.Unregister()
	}
	f.start(0, 0)
	f.waitForFirstRow(func(r fleet.Row) bool { return r.State == fleet.StateRefused })
	f.requireFirstRow(fleet.StateRefused, "a token that the site has replaced")
}

func TestRelaySync_NeverEndsDenial(t *testing.T) {
	f, ben := newSimFleet(t, 1), identitytest.FromSeed(t, 1)
	send := func(code int, denials string) {
		f.write(fleet.DenyFile, denials)
		f.require(code, "", "relay", "sync")
		require.ErrorIs(t, f.relayError(ben), relay.ErrDenied)
	}
	send(api.ExitOK, ben.ID().String()+" # ben\n")
	send(api.ExitOK, "")
	send(api.ExitUsage, "restore "+ben.ID().String())
}

func TestRelayExport_UndoesTakeoverByLeavingAdmin(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	f, bob := newSimFleet(t, 1), identitytest.FromSeed(t, 1)
	f.startAll(1)
	f.write("base.yaml", f.base+adminLine("bob", bob.ID().String()))
	f.require(api.ExitOK, "", "relay", "sync")
	f.relay.Admin = bob
	f.relay.Send(roster.Roster{
		Admins: roster.Admins{Serial: math.MaxUint64, Keys: []peer.ID{bob.ID()}}, Denials: []string{f.key.ID().String()},
	})
	f.require(api.ExitFailed, "", "--sites", "all", "user", "remove", "bob", "--yes")

	f.relay.Stop()
	f.relay.Installation = f.exportRelay("r1")
	f.relay.Start() // on the same disk
	require.NoError(t, f.relayError(f.key))
	require.ErrorIs(t, f.relayError(bob), relay.ErrDenied)
	f.require(api.ExitOK, "", "relay", "sync")
}

func TestSitesApply_DropsRelayThatLies(t *testing.T) {
	f := newSimFleet(t, 1)
	m, liar := f.startAll(1)[0], f.addRelay("r2")
	f.write("base.yaml", strings.Replace(f.base, f.relay.Spec.String(), liar.Spec.String(), 1))
	f.require(api.ExitUsage, "", "fleet", "apply", "--yes")
	require.Contains(t, f.pins(0), f.relay.Spec.String(), "the site knows no other")
	f.write("base.yaml", strings.Replace(f.base, "relays: [", "relays: ["+liar.Spec.String()+", ", 1))
	f.require(api.ExitOK, "", "fleet", "apply", "--yes")
	liar.Deny(m.key.ID())
	f.requireFirstRow(fleet.StateConflict, liar.Spec.Address)

	f.write("base.yaml", f.base)
	require.NoError(t, os.Remove(f.path("relays/r2.json")))
	f.require(api.ExitOK, "", "fleet", "apply", "--dry-run")
	require.Contains(t, f.pins(0), liar.Spec.String())
	f.require(api.ExitOK, "", "fleet", "apply", "--yes")
	f.requireFirstRow(fleet.StateHealthy, "")
	m.with(func() { require.NotContains(t, m.config, liar.Spec.String()) })
}

func TestSitesRemove_LetsSiteReturnOnlyWithNewToken(t *testing.T) {
	f := newSimFleet(t, 1)
	m, inventory := f.startAll(1)[0], f.read(f.path(fleet.InventoryFile))
	f.require(api.ExitOK, "", "--sites", "all", "token", "rotate", "--once", "x", "--yes")
	m.listener.Unregister()
	f.waitForMachines(0)
	f.require(api.ExitOK, "", "fleet", "remove", simName(0), "--yes")
	f.write(fleet.InventoryFile, inventory)
	f.addSites()
	f.startAll(1)
	m.with(func() { f.require(api.ExitUsage, m.rotated.Encode(), "relay", "allow", simName(0)) })
}

func TestRelayExport_ReplacesServerWithRosterAndDenials(t *testing.T) {
	f, ben := newSimFleet(t, 1), identitytest.FromSeed(t, 1)
	m := f.startAll(1)[0]
	f.require(api.ExitOK, "", "--sites", "all", "user", "remove", ben.ID().String(), "--yes")
	m.listener.Unregister() // reconnects without a backoff
	f.relay.Install(f.exportRelay("r1"))
	m.proof = nil
	f.register(m, 0)
	f.waitForMachines(1)
	f.requireFirstRow(fleet.StateHealthy, "")
	require.ErrorIs(t, f.relayError(ben), relay.ErrDenied)

	record := f.read(f.path("relays/r1.json"))
	require.NotContains(t, record, base64.StdEncoding.EncodeToString(f.relay.Installation.Seed))
	f.require(api.ExitOK, "", "relay", "add", "r1", f.relay.Listen)
	f.require(api.ExitUsage, "", "relay", "add", "r1", "https://r1.example")
	require.Equal(t, record, f.read(f.path("relays/r1.json")))
	f.require(api.ExitUsage, "", "relay", "install")

	// A pull request must not have another secret decrypted and sent to the server.
	f.write("relays/r1.json", strings.Replace(f.read(f.path("tokens/shop-0000.json")), "{", `{"relay": "`+f.relay.Spec.String()+`",`, 1))
	require.Empty(t, f.require(api.ExitFailed, "", "relay", "export", "r1").Stdout)
}

func TestRelaySync_ReplacesAdmins(t *testing.T) {
	f, bobsHome := newSimFleet(t, 1), t.TempDir()
	bob, err := client.Config{Dir: filepath.Join(bobsHome, "muster")}.Key()
	require.NoError(t, err)
	f.write("sites/shop-0000.yaml", "p2p:\n  users:\n"+adminLine("bob", bob.ID().String()))
	require.NotContains(t, f.exportRelay("r1").Roster.Admins.Keys, bob.ID(), "he is the admin of one site")
	sync := f.oldClone()
	f.write("base.yaml", strings.Replace(f.base, "admin", "viewer", 1)+adminLine("bob", bob.ID().String()))
	f.require(api.ExitOK, "", "relay", "sync")

	f.require(api.ExitFailed, "", "relay", "export", "r1")
	f.write(fleet.DenyFile, identitytest.PeerID(t, 1).String())
	require.Contains(t, f.require(api.ExitTimeout, "", "relay", "sync").Stderr, "not one of its admins")
	t.Setenv("XDG_CONFIG_HOME", bobsHome)
	require.Contains(t, sync(api.ExitTimeout), "refuses these entries: admins")
	f.require(api.ExitOK, "", "relay", "sync")
	f.exportRelay("r1")
}

func TestSitesAdd_SendsNothingElseOfUnreviewedBranch(t *testing.T) {
	f, author := newSimFleet(t, 1), identitytest.FromSeed(t, 1)
	f.relay.Deny(author.ID())
	record := strings.Replace(f.read(f.path("relays/r1.json")), f.key.ID().String(), author.ID().String(), 1)
	f.write("relays/r1.json", record)
	f.write(fleet.InventoryFile, "name,ring\nshop-0000,0\nshop-0001,0\n")
	f.addSites()
	f.startAll(2)
	f.require(api.ExitOK, "", "fleet", "remove", simName(1), "--yes")
	require.ErrorIs(t, f.relayError(author), relay.ErrDenied)
	require.Equal(t, record, f.read(f.path("relays/r1.json")))
}

func TestRelayAllow_ServesSiteWithoutDirectory(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv(client.SitesEnv, "")
	f := &simFleet{t: t}
	r, local := f.addRelay("r1"), f.addRelay("berlin", "--local")
	own, err := token.Generate(token.Options{})
	require.NoError(t, err)
	f.require(api.ExitOK, own.Encode()+"\n", "relay", "allow", "berlin")
	f.require(api.ExitUsage, own.Encode(), "relay", "allow", "paris")
	want := f.exportRelay("r1").Roster
	require.Equal(t, own.SiteKey(), want.Sites[0].Key())
	lacks := func(spec string) bool {
		outcome, err := relay.Client{Key: identitytest.FromSeed(t, 1)}.CompareRoster(t.Context(), spec, want)
		require.NoError(t, err)
		return outcome.HasNews
	}
	require.False(t, lacks(r.Spec.String()))
	require.True(t, lacks(local.Spec.String()))
	f.require(api.ExitOK, "", "relay", "sync", "berlin")
	require.False(t, lacks(local.Spec.String()))
}
