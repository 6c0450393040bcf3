package fleet

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/roles"
)

// See siderolabs/omni#861.
func TestSitesRename_CompletesHalfRenameThatChangesNoSite(t *testing.T) {
	f := newSimFleet(t, 2)
	m := f.startAll(1)[0]
	f.write("sites/shop-0000.yaml", "applications.values.till: {paymentKey: own}")
	commitAll(t, f.laptop.SitesDir())

	f.write(fleet.InventoryFile, "name,ring\r\n# the pilot\r\nharbour,0\r\n\"shop-0001\", 1\r\n")
	require.NoError(t, os.Rename(f.path("sites/shop-0000.yaml"), f.path("sites/harbour.yaml")))
	commitAll(t, f.laptop.SitesDir())
	for _, args := range [][]string{{"fleet", "add"}, {"fleet", "apply", "--yes"}} {
		require.Contains(t, f.require(api.ExitUsage, "", args...).Stderr, "muster fleet rename shop-0000")
	}
	f.requireOnlyStatusRequests(m)

	for _, names := range []string{"shop-0000 shop-0001", "shop-0000 shop-0000", "shop-0000 ../a", "shop-0000 all", "a b"} {
		f.require(api.ExitUsage, "", strings.Fields("fleet rename "+names)...)
	}
	f.require(api.ExitOK, "", "fleet", "rename", "shop-0000", "harbour")
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "diff", "--from", "HEAD~").Stdout,
		"==> harbour <==\n  ~ sites.csv: shop-0000 -> harbour\n\nSites: 2 in total, 1 changed.\n")
	require.Equal(t, []fleet.State{fleet.StateHealthy}, f.states("--sites", "ring=0"))

	f.require(api.ExitOK, "", "fleet", "rename", "shop-0001", "pier")
	require.Equal(t, "name,ring\r\n# the pilot\r\nharbour,0\r\n\"pier\", 1\r\n", f.read(f.path(fleet.InventoryFile)))
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "cloud-config", "pier").Stdout, f.token(1).Encode())
}

func TestSitesRemove_IsNeededAfterRowIsDeletedAndErasesNothing(t *testing.T) {
	f := newSimFleet(t, 2)
	m := f.startAll(2)[1]
	f.write("sites/shop-0001.sops.yaml", encryptedFile)
	f.write(fleet.InventoryFile, "name,ring\nshop-0000,0\n")
	require.Contains(t, f.require(api.ExitUsage, "", "fleet", "apply", "--yes").Stderr, "muster fleet remove shop-0001")
	require.Len(t, f.states(), 2, "the shop is still monitored")
	require.Len(t, f.states("--sites", "ring!=1"), 1)

	f.require(api.ExitUsage, "", "fleet", "remove", "shop-0001")
	f.require(api.ExitUsage, "", "fleet", "remove", "all", "--yes")
	f.require(api.ExitOK, "", "fleet", "remove", "shop-0001", "--yes")
	f.require(api.ExitOK, "", "fleet", "remove", "shop-0000", "--yes")
	require.Equal(t, "name,ring\n", f.read(f.path(fleet.InventoryFile)))
	for _, dir := range []string{"sites", "pins", "tokens"} {
		require.NoError(t, os.Remove(f.path(dir)), "it is empty")
	}
	f.requireOnlyStatusRequests(m)
}

func TestUserRemove_NeedsNoSOPSKeyAndNoTidyDirectory(t *testing.T) {
	f := newSimFleet(t, 1)
	forbidSOPS(t)
	m, carol := f.startAll(1)[0], identitytest.PeerID(t, 1).String()
	m.with(func() { m.users = []api.User{{ID: carol, Name: "carol", Role: roles.LevelAdmin}} })
	for _, name := range []string{"renovate.json", "sites/shop-0000.sops.yaml", "sites/typo.yml"} {
		f.write(name, encryptedFile)
	}
	f.write("base.yaml", f.base+adminLine("carol", carol))
	f.write("sites/shop-0000.yaml", "not YAML: [")
	f.require(api.ExitOK, "", "--sites", "all", "user", "remove", "carol", "--yes")
	m.with(func() { require.Empty(t, m.users) })
	require.Contains(t, f.read(f.path(fleet.DenyFile)), carol)
}

func TestSitesSpare_FindsSiteInStockAtNewRelay(t *testing.T) {
	f := newSimFleet(t, 1)
	old := f.relay
	old.Stop()
	f.relay = f.addRelay("r2")
	f.write("base.yaml", strings.Replace(f.base, old.Spec.String(), f.relay.Spec.String(), 1))
	f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0000")
	f.startAll(1)
}

func TestSitesRemove_ErasesOnlyOneReachableSiteByConfirmedName(t *testing.T) {
	f := newSimFleet(t, 2)
	f.startAll(1)
	var resets []string
	failing, original := "", resetNode
	t.Cleanup(func() { resetNode = original })
	resetNode = func(_ *cobra.Command, _, node string, flags ...string) error {
		if slices.Contains(flags, failing) {
			return api.ErrNoAgent
		}
		if !slices.Contains(flags, "--dry-run") {
			resets = append(resets, node+" "+strings.Join(flags, " "))
		}
		return nil
	}
	erase := func(code int, typed, args string) {
		f.require(code, typed, strings.Fields("fleet remove --erase "+args)...)
	}
	clitest.FakeTerminal(t)
	f.require(api.ExitRefused, "", "--site", "shop-0000", "--node", "box", "os", "reset", "--erase", "--yes")
	erase(api.ExitRefused, "", "shop-0000 --yes")
	erase(api.ExitRefused, "", "shop-0000 --yes --confirm shop-0001")
	erase(api.ExitRefused, "yes\n", "shop-0000")
	erase(api.ExitUsage, "", "shop-* --yes --confirm shop-*")
	erase(api.ExitRefused, "shop-0001\n", "shop-0001") // not accepted
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "remove", "--erase", "shop-0000", "--dry-run").Stderr, "no backup")
	f.write("pins/closed.json", f.read(f.path("pins/shop-0000.json")))
	erase(api.ExitRefused, "closed\n", "closed")
	require.NoError(t, os.Remove(f.path("pins/closed.json")))
	for _, failing = range []string{"--dry-run", "--no-reboot"} {
		erase(api.ExitFailed, "shop-0000\n", "shop-0000")
	}
	require.Empty(t, resets)
	require.Len(t, f.laptop.Sites(), 2)

	failing = ""
	erase(api.ExitOK, "shop-0000\n", "shop-0000")
	require.Equal(t, []string{"box --erase --yes --no-reboot", "box --erase --yes"}, resets)
	require.Equal(t, []string{"shop-0001"}, f.laptop.Sites())
}
