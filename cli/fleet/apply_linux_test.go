package fleet

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// adminLine extends the p2p.users of [simFleet.base].
func adminLine(name, key string) string {
	return fmt.Sprintf("    - {name: %s, role: admin, key: %s}\n", name, key)
}

func TestSitesApply_PreviewsConfirmsAndConverges(t *testing.T) {
	f := newSimFleet(t, 2)
	machines := f.startAll(2)
	f.write("labels/ring=1.yaml", "p2p.loglevel: warn\n")
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "apply", "--dry-run", "--yes").Stdout,
		"==> shop-0001 <==\n  + p2p.loglevel: warn\n")
	f.require(api.ExitUsage, "", "fleet", "apply")
	f.require(api.ExitUsage, "", "fleet", "apply", "", "--yes")

	f.write("sites/shop-0001.yaml", "\np2p: {mastrs: 3}\n")
	require.Contains(t, f.require(api.ExitUsage, "", "fleet", "apply", "--yes").Stderr, "sites/shop-0001.yaml:2:7")
	machines[0].with(func() { require.Zero(t, machines[0].revision) })

	f.write("sites/shop-0001.yaml", "p2p: {masters: 3}\n")
	var sites []fleet.SitePlan
	out := f.require(api.ExitOK, "", "fleet", "apply", "shop-0001", "--yes", "-o", "json").Stdout
	require.NoError(t, json.Unmarshal([]byte(out), &sites))
	require.Equal(t, []fleet.SitePlan{
		{Name: "shop-0001", Ring: "1", Status: fleet.StatusDone, Changed: true, Description: sites[0].Description},
	}, sites)
	machines[1].with(func() { require.Contains(t, machines[1].config, "  loglevel: warn\n  masters: 3\n") })
	f.require(api.ExitOK, "", "fleet", "diff", "ring=1")
	f.require(api.ExitOK, "", "fleet", "apply", "ring=1") // nothing is left to confirm
}

func TestSitesApply_OnlyRemovesFormerUserFromSiteInConflict(t *testing.T) {
	f := newSimFleet(t, 1)
	genuine, impostor := f.startAll(1)[0], f.start(0, 0)
	carol := identitytest.PeerID(t, 1).String()
	genuine.with(func() { genuine.users = []api.User{{ID: carol, Name: "carol", Role: roles.LevelAdmin}} })
	f.waitForMachines(2)
	require.Equal(t, []fleet.State{fleet.StateConflict}, f.states())

	f.require(api.ExitTimeout, "", "fleet", "apply", "--yes")
	genuine.with(func() {
		require.Empty(t, genuine.users)
		require.Zero(t, genuine.revision)
	})
	f.requireOnlyStatusRequests(impostor)
}

// listAndDelete commits a line of p2p.users, and then its deletion.
func (f *simFleet) listAndDelete(line string) {
	for _, base := range []string{f.base + line, f.base} {
		f.write("base.yaml", base)
		commitAll(f.t, f.laptop.SitesDir())
	}
}

func TestSitesApply_DeniesNoUserThatOnlySiteNames(t *testing.T) {
	f, carol := newSimFleet(t, 2), identitytest.FromSeed(t, 1)
	machines := f.startAll(2)
	honest, liar := machines[0], machines[1]
	commitAll(t, f.laptop.SitesDir())
	byHand := api.User{ID: carol.ID().String(), Name: "carol", Role: roles.LevelViewer, AddedBy: "anna"}
	honest.with(func() { honest.users = append(honest.users, byHand) })
	liar.with(func() {
		for _, key := range []string{byHand.ID, identitytest.PeerID(t, 2).String()} {
			liar.users = append(liar.users, api.User{ID: key, Name: "carol", Role: roles.LevelViewer})
		}
	})
	f.require(api.ExitOK, "", "fleet", "apply", "--yes")
	require.NoFileExists(t, f.path(fleet.DenyFile))
	require.NoError(t, f.relayError(carol))
	honest.with(func() { require.Contains(t, honest.users, byHand) })
}

func TestDenial_NeedsCommandAndSparesNodesInHistory(t *testing.T) {
	f, carol := newSimFleet(t, 1), identitytest.FromSeed(t, 1)
	m := f.startAll(1)[0]
	f.listAndDelete(adminLine("carol", m.id) + adminLine("carol", carol.ID().String()))
	remedy := "--sites all user remove " + carol.ID().String()
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "apply", "--yes").Stderr, remedy)
	clitest.FakeTerminal(t)
	require.Contains(t, f.require(api.ExitRefused, "n\n", strings.Fields(remedy)...).Stderr, "of carol goes into")
	require.NoFileExists(t, f.path(fleet.DenyFile))
	f.require(api.ExitOK, "y\n", strings.Fields(remedy)...)
	require.ErrorIs(t, f.relayError(carol), relay.ErrDenied)

	require.Contains(t, f.require(api.ExitOK, "y\n", "--sites", "all", "user", "remove", "carol").Stderr, m.id)
	require.NoError(t, f.relayError(m.key))
	require.NotContains(t, f.require(api.ExitOK, "", "fleet", "apply", "--yes").Stderr, "former users")
}

func TestDenial_OfPinnedKeyIsHeldBackUntilCommandConfirmsIt(t *testing.T) {
	f := newSimFleet(t, 1)
	m := f.startAll(1)[0]
	f.write(fleet.DenyFile, m.id+" # bob\n"+string(f.token(0).SiteKey()))
	require.Contains(t, f.require(api.ExitTimeout, "", "fleet", "apply", "--yes").Stderr, "relays do not get")
	f.require(api.ExitUsage, "", "relay", "export", "r1")
	f.requireFirstRow(fleet.StateHealthy, "")
	f.require(api.ExitOK, "", "--site", simName(0), "node", "revoke", m.id, "--yes")
	require.ErrorIs(t, f.relayError(m.key), relay.ErrDenied)
}

func TestDenial_IsRefusedIfNoAdminWouldRemain(t *testing.T) {
	f := newSimFleet(t, 1)
	f.startAll(1)
	require.Contains(t, f.require(api.ExitRefused, "", "--sites", "all", "user", "remove", "anna", "--yes").Stderr, "no admin")
	require.NoFileExists(t, f.path(fleet.DenyFile))

	f.write(fleet.DenyFile, f.key.ID().String())
	require.Contains(t, f.require(api.ExitTimeout, "", "relay", "sync").Stderr, "your own key")
	require.NoError(t, f.relayError(f.key))
}

func TestSitesSpare_HasCurrentTokenAndNoMastersSecret(t *testing.T) {
	f := newSimFleet(t, 1)
	m := f.startAll(1)[0]
	f.write("sites/shop-0000.yaml", "applications.values.till: {db: SECRET}\nk3s: {env.A: SECRET}\n"+
		"p2p: {masters: 2, minimum_nodes: 1, witness: "+f.relay.Witness.String()+"}\n")
	current := func() (line string) {
		m.with(func() { line = m.rotated.Encode() })
		return line
	}
	rotateLocally := func() {
		next, err := token.Generate(token.Options{})
		require.NoError(t, err)
		m.with(func() { m.rotated = &next })
	}
	rotateLocally()
	file := filepath.Join(t.TempDir(), "spare.yaml")
	f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0000", "--out", file, "--admit", "7d")
	spare := f.read(file)
	require.Contains(t, spare, current())
	require.Contains(t, spare, "join_only: true")
	require.NotContains(t, spare, "SECRET")
	require.Contains(t, spare, f.relay.Witness.String())
	f.require(api.ExitOK, "", "config", "validate", file)
	m.with(func() { require.Equal(t, []api.ApprovalRequest{{Machines: 1, Add: true, Hours: 168}}, m.approvals) })
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0000").Stderr, "node approve")
	f.require(api.ExitRefused, "", "fleet", "cloud-config", "shop-0000", "--out", file)
	f.require(api.ExitUsage, "", "fleet", "cloud-config", "shop-0000", "--out", filepath.Join(f.laptop.SitesDir(), "spare"))

	f.require(api.ExitOK, "", "--sites", "all", "token", "rotate", "--once", "x", "--yes")
	require.NotContains(t, f.read(f.laptop.SitesDir(), "tokens", "shop-0000.json"), "muster1-")
	f.relay.Stop()
	rebuilt := f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0000", "--rebuild").Stdout
	require.Contains(t, rebuilt, current())
	require.NotContains(t, rebuilt, "join_only")
}

func TestConfigValidate_AcceptsBaseFileWithoutWarning(t *testing.T) {
	f := newSimFleet(t, 1)
	r := f.require(api.ExitOK, "", "config", "validate", filepath.Join(f.laptop.SitesDir(), "base.yaml"))
	require.NotContains(t, r.Stderr, "warning")
	require.NotContains(t, r.Stdout, "network_token is not set")
}

func TestUserRemove_DeniesKeyAndReportsRelayUntilItHasConfirmed(t *testing.T) {
	f := newSimFleet(t, 2)
	machines := f.startAll(2)
	carol, bob := identitytest.PeerID(t, 1), identitytest.PeerID(t, 2).String()
	f.write("base.yaml", f.base+adminLine("bob", bob)+adminLine("carol", carol.String()))
	machines[0].with(func() { // it lies about a colleague's key, another site's node, and a key that no file lists
		for _, key := range []string{carol.String(), bob, machines[1].id, identitytest.PeerID(t, 3).String()} {
			machines[0].users = append(machines[0].users, api.User{ID: key, Name: "carol", Role: roles.LevelAdmin})
		}
	})
	remove := func(code int, user string) string {
		return f.require(code, "", "--sites", "all", "user", "remove", user, "--yes").Stderr
	}
	require.Contains(t, remove(api.ExitUsage, "carl"), "no selected site has the user")
	second := f.addRelay("r2")
	f.require(api.ExitOK, "", "relay", "sync")
	second.Stop()
	out := remove(api.ExitTimeout, "carol")
	require.Contains(t, out, "token rotate")
	require.Contains(t, out, second.Listen+" has not confirmed")
	_, keys, _ := strings.Cut(f.read(f.laptop.SitesDir(), fleet.DenyFile), "\n")
	require.Equal(t, carol.String()+" # carol\n", keys)
	second.Start()
	require.Contains(t, f.require(api.ExitOK, "", "fleet").Stderr, second.Listen+" lacks")

	remove(api.ExitOK, "carol")
	require.Empty(t, f.require(api.ExitOK, "", "fleet").Stderr)
}

// BenchmarkSitesApply measures the comparisons of 1,000 sites that each have a plain and an encrypted overlay. It needs
// sops. The command is the binary in MUSTER_BIN, so that its memory is not that of the sites.
func BenchmarkSitesApply(b *testing.B) {
	const sites = 1000
	binary := os.Getenv("MUSTER_BIN")
	require.NotEmpty(b, binary, "set MUSTER_BIN to bin/muster")
	f := newSimFleet(b, sites)
	machines := f.startAll(sites)
	encrypted := encryptWithSOPS(b, "applications.values.till: {paymentKey: secret}")
	for i := range sites {
		f.write("sites/"+simName(i)+".sops.yaml", encrypted) // nothing is cached by content
		f.write("sites/"+simName(i)+".yaml", fmt.Sprintf("applications.values.till: {store: %d}\n", i))
	}
	measure := func(name string, code int, args ...string) {
		caches, _ := filepath.Glob(filepath.Join(f.laptop.Dir, "sites-cache-*")) // a CI job has none
		for _, cache := range caches {
			require.NoError(b, os.Remove(cache))
		}
		cmd := exec.CommandContext(b.Context(), binary, args...)
		began := time.Now()
		var out strings.Builder
		cmd.Stdout, cmd.Stderr = &out, &out
		require.NoError(b, cmd.Start())
		megabytes := peakMemory(cmd.Process.Pid)
		_ = cmd.Wait() // the exit code is checked
		require.Equal(b, code, cmd.ProcessState.ExitCode(), out.String())
		require.NotContains(b, out.String(), string(fleet.StatusUnreached))
		b.ReportMetric(time.Since(began).Seconds(), name+"-s")
		b.ReportMetric(megabytes, name+"-MB")
	}
	commitAll(b, f.laptop.SitesDir())
	f.write("base.yaml", f.base+"k3s.enabled: true\nupgrade.release: registry.example/shop:v2\n")
	measure("offline-diff", api.ExitOK, "fleet", "diff", "--from", "HEAD")

	commit := commitAll(b, f.laptop.SitesDir())
	dir, err := fleet.OpenDirectory(f.laptop)
	require.NoError(b, err)
	began := time.Now()
	desired, err := dir.Render(b.Context(), dir.Sites()...)
	require.NoError(b, err)
	b.ReportMetric(time.Since(began).Seconds(), "decrypt-s")
	for i, m := range machines {
		m.with(func() {
			m.config = desired[i].Text
			m.users = desired[i].Users
			m.fleet = roles.Fleet{Revision: 1, Source: roles.Source{Commit: commit, Digest: desired[i].Digest}}
		})
	}
	measure("diff", api.ExitOK, "fleet", "diff")
	measure("idle-apply", api.ExitOK, "fleet", "apply", "--yes")
}

// encryptWithSOPS encrypts a file for a new key, which it puts into the environment.
func encryptWithSOPS(t testing.TB, text string) string {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	t.Setenv("SOPS_AGE_KEY", key.String())
	cmd := exec.CommandContext(t.Context(), "sops", "encrypt", "--age", key.Recipient().String(), "--filename-override", "a.yaml")
	cmd.Stdin = strings.NewReader(text)
	out, err := cmd.Output()
	require.NoError(t, err)
	return string(out)
}

// peakMemory follows a child until it exits, and returns its peak resident set in MB. The figure from wait4 would
// include the memory of this process, which the child shares until exec.
func peakMemory(pid int) (megabytes float64) {
	for range time.Tick(50 * time.Millisecond) {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		_, peak, isRunning := strings.Cut(string(status), "VmHWM:")
		var kB float64
		if _, err := fmt.Sscan(peak, &kB); !isRunning || err != nil {
			break
		}
		megabytes = kB / 1000
	}
	return megabytes
}

func TestSitesApply_RefusesUncommittedEdits(t *testing.T) {
	f := newSimFleet(t, 1)
	commitAll(t, f.laptop.SitesDir())
	m := f.startAll(1)[0] // which changes its pins
	f.write("sites/shop-0000.yaml", "p2p.loglevel: warn\n")
	f.require(api.ExitOK, "", "fleet", "apply", "--dry-run")
	require.Contains(t, f.require(api.ExitRefused, "", "fleet", "apply", "--yes").Stderr, "committed: sites/shop-0000.yaml.")
	f.require(api.ExitUsage, "", "fleet", "apply", "--yes", "--force", "--skip", "shpo")
	m.with(func() { require.Zero(t, m.revision) })
	f.require(api.ExitOK, "", "fleet", "apply", "--yes", "--force")
	m.with(func() { require.True(t, m.fleet.Source.IsUncommitted) })
}
