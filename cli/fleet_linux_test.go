package cli

import (
	"context"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/fleet"
	"github.com/muster-edge/muster/cli/remote"
)

func (f *simFleet) states(args ...string) (all []fleet.State) {
	var rows []fleet.Row
	out := f.require(api.ExitOK, "", append([]string{"sites", "-o", "json"}, args...)...).Stdout
	require.NoError(f.t, json.Unmarshal([]byte(out), &rows))
	for _, r := range rows {
		all = append(all, r.State)
	}
	return all
}

func TestSitesAdd_IsRepeatableAndKeepsSecretsOutOfSiteFiles(t *testing.T) {
	f := newSimFleet(t, 2)
	first := f.token(0)
	require.NotEqual(t, first.SiteKey(), f.token(1).SiteKey())
	file := filepath.Join(f.laptop.SitesDir(), "shop-0000.json")
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NotContains(t, string(text), "muster1-")
	require.NotContains(t, string(text), f.relay.Spec.String())

	add := func(code int, csv, base, out string) string {
		return f.require(code, csv, "sites", "add", "-", "--config", f.file(base), "--out", out).Stderr
	}
	require.NoError(t, os.Remove(file)) // as after a power cut between the two files
	add(api.ExitOK, "\ufeffname, region\r\nshop-0000,de\r\nshop-0001,fr\r\n", f.base, f.factory)
	sites, err := fleet.Select(f.laptop, "region in (de,fr)")
	require.NoError(t, err)
	require.Len(t, sites, 2)
	require.EqualValues(t, first.SiteKey(), sites[0].Key)

	require.FileExists(t, filepath.Join(f.factory, ".gitignore"))
	require.Contains(t, add(api.ExitOK, "name\nshop-0001\n", f.base+"  dns: true\n", f.factory), "not changed: shop-0001")

	for csv, want := range map[string]string{
		"": "header", "site\na\n": "header", "name\na\n../b\n": "row 3", "name\na\na\n": "twice", "name\nall\n": "row 2",
		"name\n": "no sites", "name;x\na;b\n": "commas",
		"name,x\na,b c\n": "invalid label", "name,x,x\na,b,c\n": "twice", "name,x\na\n": "wrong number",
	} {
		require.Contains(t, add(api.ExitUsage, csv, f.base, f.factory), want)
	}
	require.Contains(t, add(api.ExitUsage, "name\na\n", f.base+"  network_token: "+first.Encode(), f.factory), "remove")
	require.Contains(t, add(api.ExitUsage, "name\na\n", "#cloud-config\np2p: {dns: true}\n", f.factory), "no relays")
	withoutUsers, _, _ := strings.Cut(f.base, "  users:")
	require.Contains(t, add(api.ExitUsage, "name\na\n", withoutUsers, f.factory), "no users")
	notRelay := strings.Replace(f.base, f.relay.Spec.String(), "r1.example", 1)
	require.Contains(t, add(api.ExitUsage, "name\na\n", notRelay, f.factory), "relay1-")
	require.Contains(t, add(api.ExitUsage, "name\na\n", f.base, f.laptop.SitesDir()+"/factory"), "contain tokens")
	require.Len(t, f.laptop.Sites(), 2)
}

func TestSitesAdd_WarnsIfSitesCannotBeManaged(t *testing.T) {
	f := newSimFleet(t, 1)
	warnings := func(base string) string {
		return f.require(api.ExitOK, "name\na\n", "sites", "add", "-", "--config", f.file(base), "--out", t.TempDir()).Stderr
	}
	require.Empty(t, warnings(f.base))
	require.Contains(t, warnings(strings.Replace(f.base, "role: admin", "role: viewer", 1)), "no admin")
	t.Setenv("XDG_CONFIG_HOME", t.TempDir()) // another laptop
	require.Contains(t, warnings(f.base), "does not list this machine's key")
}

func TestSitesAdd_AddsDefaultsThatBaseDoesNotSet(t *testing.T) {
	f := newSimFleet(t, 1)
	const defaults = "  disable_dht: true\n"
	bare := strings.Replace(f.base, defaults, "", 1)
	add := func(code int, name, base string) string {
		return f.require(code, "name\n"+name, "sites", "add", "-", "--config", f.file(base), "--out", f.factory).Stderr
	}
	written := func(name string) string {
		text, err := os.ReadFile(filepath.Join(f.factory, name+".yaml"))
		require.NoError(t, err)
		withoutToken, _, _ := strings.Cut(string(text), "p2p.network_token")
		return withoutToken
	}
	require.Contains(t, add(api.ExitOK, "bare", bare), "disable_dht: true")
	require.Equal(t, f.base, written("bare"))
	require.Empty(t, add(api.ExitOK, "bare", f.base), "the user has followed the warning")

	for name, own := range map[string]string{"nested": "  disable_dht: false\n", "dotted": "p2p.dht_enabled: true\n"} {
		require.Empty(t, add(api.ExitOK, name, bare+own))
		require.Equal(t, bare+own, written(name))
	}
	flow := strings.NewReplacer("p2p:\n", "p2p: {", "]\n  users", "], users", "}]\n", "}]}\n").Replace(bare)
	require.Contains(t, add(api.ExitUsage, "flow", flow), "cannot extend")
}

func TestSites_ExplainsSelectionMistakes(t *testing.T) {
	f := newSimFleet(t, 2)
	for args, want := range map[string]string{
		"--sites rign!=0 rollout pause --yes": "no site has the label rign; labels in use: ring",
		"--sites ring=7 status":               "-o wide",
		"--sites shop-*,ring=0 status":        "without site names",
		"--sites all logs":                    "--sites works only with",
		"--site shop-* status":                "use --sites",
		"--site shpo-0000 status":             "no shpo-0000.json in " + f.laptop.SitesDir(),
	} {
		require.Contains(t, f.require(api.ExitUsage, "", strings.Fields(args)...).Stderr, want)
	}
	t.Setenv(remote.SitesEnv, t.TempDir())
	require.Contains(t, f.require(api.ExitUsage, "", "sites").Stderr, remote.SitesEnv)
}

func TestFanOut_ShowsPolicyWithoutLocalAgent(t *testing.T) {
	f := newSimFleet(t, 1)
	f.startAll(1)
	require.Contains(t, f.require(api.ExitOK, "", "--sites", "all", "policy", "show").Stdout, "==> shop-0000 <==")
}

func TestSites_SendsNoSecretToStolenOrClonedMachine(t *testing.T) {
	f := newSimFleet(t, 3)
	pinned := f.startAll(1)[0]
	f.start(1, 1)
	clone := f.start(1, 1)
	foreign := f.start(1, 2) // stolen from one site, and poses as another
	f.waitForMachines(4)
	require.Equal(t, []fleet.State{fleet.StateConflict, fleet.StateHealthy, fleet.StateNew}, f.states())

	// The thief knows the site's ID, and waits until the site is offline.
	stolen := f.start(0, 0)
	stolen.with(func() { stolen.site = pinned.site })
	pinned.listener.Unregister()
	require.Eventually(t, func() bool { return f.states("--sites", "shop-0000")[0] == fleet.StateConflict },
		time.Minute, 10*time.Millisecond)
	f.require(api.ExitFailed, f.base+"# secret\n", "--sites", "all", "config", "apply", "-", "--yes")
	f.require(api.ExitFailed, f.base, "--site", "shop-0000", "config", "apply", "-", "--yes")
	f.require(api.ExitRefused, f.base, "--site", "shop-0001", "config", "apply", "-", "--yes")
	f.requireOnlyStatusRequests(clone, foreign, stolen)

	// A reinstalled site looks the same as the thief, so only its name replaces a site.
	f.accept(api.ExitRefused, "all")
	require.Equal(t, []fleet.State{fleet.StateConflict}, f.states("--sites", "shop-0000"))
	f.waitForMachines(4)
	f.accept(api.ExitOK, "shop-0000")
	require.Equal(t, []fleet.State{fleet.StateHealthy}, f.states("--sites", "shop-0000"))

	f.relay.Stop()
	require.Equal(t, []fleet.State{fleet.StateHealthy}, f.states("--sites", "shop-0000", "--cached"))
	require.Equal(t, []fleet.State{fleet.StateUnknown}, f.states("--sites", "shop-0002"))
}

func TestSites_DoesNotPinThiefWhoClaimsTheSameID(t *testing.T) {
	f := newSimFleet(t, 1)
	genuine, stolen := f.start(0, 0), f.start(0, 0)
	stolen.with(func() { stolen.site = genuine.site })
	f.waitForMachines(2)
	require.Equal(t, []fleet.State{fleet.StateConflict}, f.states())
	f.accept(api.ExitRefused, "shop-0000")
	f.require(api.ExitRefused, "", "--site", "shop-0000", "config", "status")
}

func TestSites_DoesNotPinThiefWhoCrowdsOutTheSite(t *testing.T) {
	f := newSimFleet(t, 2)
	f.start(0, 0)
	f.start(1, 0) // stands for the real site, which is not among the machines that are called
	f.waitForMachines(2)
	require.Equal(t, []fleet.State{fleet.StateConflict}, f.states("--sites", "shop-0000"))
	f.accept(api.ExitRefused, "shop-0000")
	f.require(api.ExitRefused, "", "--site", "shop-0000", "config", "status")
}

func TestTable_CallsSiteOnlyWhenItsCounterChanges(t *testing.T) {
	f := newSimFleet(t, 1)
	m, table := f.startAll(1)[0], fleet.OpenTable(f.laptop)
	requestsAfterRefresh := func() (n int) {
		sites, err := fleet.Select(f.laptop, fleet.All)
		require.NoError(t, err)
		require.NoError(t, table.Refresh(t.Context(), sites, fleet.RefreshOptions{OnlyChanged: true}))
		m.with(func() { n = len(m.requests) })
		return n
	}
	first := requestsAfterRefresh()
	require.Equal(t, first, requestsAfterRefresh())
	f.register(m, 1)
	require.Eventually(t, func() bool { return requestsAfterRefresh() > first }, time.Minute, 10*time.Millisecond)
}

func TestFanOut_ConvergesAfterFailureAndOutage(t *testing.T) {
	const offline, broken, special = 9, 2, 5
	f := newSimFleet(t, 10)
	machines := f.startAll(offline)
	machines[broken].with(func() { machines[broken].isBroken = true })
	machines[special].with(func() { machines[special].config += "# has a proxy\n" })
	next := f.base + "# new\n"
	apply := func(code int, selector, flag string) (updated []int) {
		f.require(code, next, "--sites", selector, "config", "apply", "-", flag)
		for i, m := range machines {
			m.with(func() {
				if m.config == next {
					updated = append(updated, i)
				}
			})
		}
		return updated
	}
	require.Empty(t, apply(api.ExitOK, "all", "--dry-run"))
	require.Empty(t, apply(api.ExitUsage, "all", "--yes=false"))
	require.Equal(t, []int{0, 1}, apply(api.ExitFailed, "all", "--yes"))
	require.Equal(t, []int{0, 1}, apply(api.ExitFailed, "all", "--yes"))
	machines[broken].with(func() { machines[broken].isBroken = false })
	require.Equal(t, []int{0, 1, 2, 3, 4, 6, 7, 8}, apply(api.ExitTimeout, "all", "--yes"))

	f.require(api.ExitUsage, "", "--sites", "all", "token", "rotate", "--yes")
	r := f.require(api.ExitTimeout, "", "--sites", "ring=1", "token", "rotate", "--once", "x", "--yes")
	require.Contains(t, r.Stderr, "unreached (1): shop-0009")
	require.Contains(t, r.Stderr, "muster --site shop-0001 token show")
	for i, m := range machines {
		m.with(func() { require.Len(t, m.rotations, i%2) })
	}

	machines = append(machines, f.start(offline, offline))
	f.waitForMachines(10)
	require.NotContains(t, apply(api.ExitRefused, "all", "--yes"), offline)
	f.accept(api.ExitOK, "all")
	require.NotContains(t, apply(api.ExitRefused, "all", "--yes"), special)
	require.Len(t, apply(api.ExitOK, simName(special), "--yes"), 10)
	require.Len(t, apply(api.ExitOK, "all", "--yes"), 10)

	var results []siteResult
	out := f.require(api.ExitOK, "", "--sites", "shop-000[12]", "config", "status", "-o", "json").Stdout
	require.NoError(t, json.Unmarshal([]byte(out), &results))
	require.Len(t, results, 2)
	require.Contains(t, string(results[1].Result), `"done"`)
}

func TestFanOut_OverwritesNoSiteWithItsOwnConfiguration(t *testing.T) {
	f := newSimFleet(t, 9) // most are not installed yet, and do not count
	machines := f.startAll(3)
	special, raced := machines[0], machines[2]
	special.with(func() { special.config += "# has a proxy\n" })
	apply := func(code int, text string) { f.require(code, text, "--sites", "all", "config", "apply", "-", "--yes") }
	apply(api.ExitTimeout, f.base)
	special.with(func() { require.NotEqual(t, f.base, special.config) })

	// A colleague changes the last site after the preview, while the first one is being changed.
	var changes atomic.Int32
	machines[1].with(func() {
		machines[1].before = func(r *http.Request) {
			if r.Method == http.MethodPost && changes.Add(1) == 2 {
				raced.with(func() { raced.revision++ })
			}
		}
	})
	apply(api.ExitFailed, f.base+"# new\n")
	machines[1].with(func() { require.True(t, machines[1].keptValues) })
	raced.with(func() { require.Equal(t, f.base, raced.config) })
}

func TestFanOut_ReportsHangingSiteAndInterruption(t *testing.T) {
	f := newSimFleet(t, 1)
	m := f.startAll(1)[0]
	rotate := func(ctx context.Context, onCall func()) outcome {
		released := make(chan struct{})
		defer close(released)
		m.with(func() {
			m.before = func(r *http.Request) {
				if r.Method == http.MethodPost {
					onCall()
					<-released
				}
			}
		})
		var stdout, stderr strings.Builder
		args := strings.Fields("--sites all token rotate --once x --yes -o json")
		require.Equal(t, api.ExitTimeout, clitest.RunWithStreams(ctx, strings.NewReader(""), &stdout, &stderr, args...), &stderr)
		var results []siteResult
		require.NoError(t, json.Unmarshal([]byte(stdout.String()), &results))
		return results[0].Outcome
	}
	ctx, interrupt := context.WithCancel(t.Context())
	require.Equal(t, outcomeInterrupted, rotate(ctx, interrupt))

	defer func(normal time.Duration) { siteTimeout = normal }(siteTimeout)
	siteTimeout = 200 * time.Millisecond
	require.Equal(t, outcomeUnreached, rotate(t.Context(), func() {}))
}

func TestFanOut_RejectsAmbiguousUse(t *testing.T) {
	f := newSimFleet(t, 1)
	for _, args := range []string{
		"--sites= status", "--sites nowhere status", "--sites a=b=c status", "--sites [ status", "--sites all reboot",
		"--sites all --site shop-0000 status", "user remove anna --dry-run", "--sites all ui --site shop-0000",
		"--sites shop-0000,typo status", "--sites , status", "token rotate -o json",
	} {
		f.require(api.ExitUsage, "", strings.Fields(args)...)
	}
}

func TestOrderConfigPlans_RetriesUnsettledSitesFirstAndNeedsMajority(t *testing.T) {
	plan := func(name, diff string, state api.ConfigurationState) *sitePlan {
		return &sitePlan{&siteResult{Site: name}, api.ConfigurationPlan{Diff: diff, Baseline: "old"}, state, ""}
	}
	fresh, halted := plan("a", "+", api.ConfigurationDone), plan("b", "+", api.ConfigurationHalted)
	running, done := plan("c", "", api.ConfigurationProgressing), plan("d", "", api.ConfigurationDone)
	require.Equal(t, []*sitePlan{halted, running, fresh}, orderConfigPlans([]*sitePlan{fresh, halted, running, done}, 4))
	require.Empty(t, orderConfigPlans([]*sitePlan{fresh}, 2))
}

// BenchmarkSites measures `muster sites` with 1,000 sites. The sites and the relay run in the same process as the
// command. It counts all loopback traffic, so run it in its own network namespace; see docs/reference/benchmarks.md.
func BenchmarkSites(b *testing.B) {
	const sites, offline = 1000, 100
	f := newSimFleet(b, sites)
	machines := f.startAll(sites)
	traffic := func() (bytes float64) {
		text, err := os.ReadFile("/proc/net/dev")
		require.NoError(b, err)
		_, counters, _ := strings.Cut(string(text), "lo:")
		require.NoError(b, json.Unmarshal([]byte(strings.Fields(counters)[0]), &bytes))
		return bytes
	}
	measure := func(unit string, healthy int, args ...string) {
		began := time.Now()
		states := f.states(args...)
		b.ReportMetric(time.Since(began).Seconds(), unit)
		problems := f.require(api.ExitOK, "", "sites", "--cached").Stdout
		require.Equal(b, healthy, sites-slices.Index(states, fleet.StateHealthy), "%s\n%s", unit, problems)
	}
	before := traffic()
	measure("fresh-s", sites)
	b.ReportMetric((traffic()-before)/sites/1000, "both-legs-kB/site")
	measure("cached-s", sites, "--cached")
	f.relay.AddLatency(100 * time.Millisecond)
	f.waitForMachines(sites)
	measure("fresh-100ms-s", sites)
	for _, m := range machines[:offline] {
		m.listener.Unregister()
	}
	f.waitForMachines(sites - offline)
	measure("tenth-offline-s", sites-offline)
}
