package fleet

import (
	"context"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/fanout"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

func (f *simFleet) states(args ...string) (all []fleet.State) {
	var rows []fleet.Row
	out := f.require(api.ExitOK, "", append([]string{"fleet", "-o", "json"}, args...)...).Stdout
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
	file := filepath.Join(f.laptop.SitesDir(), client.SiteFile("shop-0000"))
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NotRegexp(t, `muster1-|shop-|"ring"`, string(text))

	add := func(code int, csv, base string) string {
		f.write("base.yaml", base)
		f.write(fleet.InventoryFile, csv)
		return f.require(code, "", "fleet", "add").Stderr
	}
	require.NoError(t, os.Remove(file)) // as after a power cut between the two files
	add(api.ExitOK, "\ufeffname, region\r\nshop-0000,de\r\nshop-0001,fr\r\n", f.base)
	sites, err := fleet.Select(f.laptop, "region in (de,fr)")
	require.NoError(t, err)
	require.Len(t, sites, 2)
	require.EqualValues(t, f.token(1).SiteKey(), sites[1].Key)
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "cloud-config", "shop-0000").Stdout, "muster1-")

	for csv, want := range map[string]string{
		"": "header", "site\na\n": "header", "name\na\n../b\n": "line 3", "name\na\na\n": "twice", "name\nall\n": "line 2",
		"name\n": "has no row", "name,Ring\na,0\n": "lower case", "name;x\na;b\n": "commas",
		"name,x\na,b c\n": "invalid label", "name,x,x\na,b,c\n": "twice", "name,x\na\n": "wrong number",
	} {
		require.Contains(t, add(api.ExitUsage, csv, f.base), want)
	}
	const oneMore = "name\nshop-0000\nshop-0001\na\n"
	require.Contains(t, add(api.ExitUsage, oneMore, f.base+"  network_token: "+first.Encode()), "remove")
	require.Contains(t, add(api.ExitUsage, oneMore, "#cloud-config\np2p: {dns: true}\n"), "no relays")
	withoutUsers, _, _ := strings.Cut(f.base, "  users:")
	require.Contains(t, add(api.ExitUsage, oneMore, withoutUsers), "no admin")
	notRelay := strings.Replace(f.base, f.relay.Spec.String(), "r1.example", 1)
	require.Contains(t, add(api.ExitUsage, oneMore, notRelay), "relay1-")
	require.Len(t, f.laptop.Sites(), 2)
}

func TestSitesAdd_WarnsIfSitesAreHardToManage(t *testing.T) {
	f := newSimFleet(t, 1)
	add := func(code int, name, base string) string {
		f.write("base.yaml", base)
		f.write(fleet.InventoryFile, f.read(f.laptop.SitesDir(), fleet.InventoryFile)+name+",0\n")
		return f.require(code, "", "fleet", "add").Stderr
	}
	require.Contains(t, add(api.ExitOK, "a", f.base), "only one admin key")
	require.Empty(t, add(api.ExitOK, "b", f.base+adminLine("bob", identitytest.PeerID(t, 1).String())))
	require.Contains(t, add(api.ExitUsage, "c", strings.Replace(f.base, "role: admin", "role: viewer", 1)), "no admin")
	t.Setenv("XDG_CONFIG_HOME", t.TempDir()) // another laptop
	require.Contains(t, add(api.ExitOK, "e", f.base), "does not list this machine's key")
}

func TestSites_ExplainsSelectionMistakes(t *testing.T) {
	f := newSimFleet(t, 2)
	for args, want := range map[string]string{
		"--sites rign!=0 rollout pause --yes": "no site has the label rign; labels in use: ring",
		"--sites ring=7 status":               "-o wide",
		"--sites shop-*,ring=0 status":        "without site names",
		"--sites all logs":                    "--sites works only with",
		"--site shop-* status":                "use --sites",
		"--site shpo-0000 status":             "no pins/shpo-0000.json in " + f.laptop.SitesDir(),
	} {
		require.Contains(t, f.require(api.ExitUsage, "", strings.Fields(args)...).Stderr, want)
	}
	t.Setenv(client.SitesEnv, t.TempDir())
	require.Contains(t, f.require(api.ExitUsage, "", "fleet").Stderr, client.SitesEnv)
}

func TestSites_SendsNoSecretToStolenOrClonedMachine(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	f := newSimFleet(t, 3)
	pinned := f.startAll(1)[0]
	f.start(1, 1)
	clone := f.start(1, 1)
	foreign := f.start(1, 2) // stolen from one site, and poses as another
	f.waitForMachines(4)
	require.Equal(t, []fleet.State{fleet.StateConflict, fleet.StateHealthy, fleet.StateNew}, f.states())

	// The thief knows the site's ID, and waits until the site is offline. A spare would look the same.
	stolen := f.start(0, 0)
	stolen.with(func() { stolen.site = pinned.site })
	pinned.listener.Unregister()
	require.Eventually(t, func() bool { return f.states("--sites", "shop-0000")[0] == fleet.StateUnconfirmed },
		time.Minute, 10*time.Millisecond)
	f.require(api.ExitTimeout, "", "fleet", "apply", "--yes")
	f.require(api.ExitFailed, f.base, "--site", "shop-0000", "config", "apply", "-", "--yes")
	f.require(api.ExitRefused, f.base, "--site", "shop-0001", "config", "apply", "-", "--yes")
	f.requireOnlyStatusRequests(clone, foreign, stolen)

	// A reinstalled site looks the same as the thief, so only its name replaces a site.
	f.accept(api.ExitRefused, "all")
	require.Equal(t, []fleet.State{fleet.StateUnconfirmed}, f.states("--sites", "shop-0000"))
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

func TestTable_TakesNewerResponseOfAnotherCommand(t *testing.T) {
	f := newSimFleet(t, 1)
	f.startAll(1)
	sites, err := fleet.Select(f.laptop, fleet.All)
	require.NoError(t, err)
	monitor, seldom := fleet.OpenTable(f.laptop), fleet.RefreshOptions{MinAge: fleet.MaxAge}
	require.NoError(t, monitor.Refresh(t.Context(), sites, seldom))
	command := fleet.OpenTable(f.laptop)
	require.NoError(t, command.Refresh(t.Context(), sites, fleet.RefreshOptions{}))
	require.True(t, command.Rows(sites)[0].SeenAt.After(monitor.Rows(sites)[0].SeenAt))

	require.NoError(t, monitor.Refresh(t.Context(), sites, seldom))
	require.Equal(t, command.Rows(sites)[0].SeenAt, monitor.Rows(sites)[0].SeenAt)
}

func TestFanOut_ChangesSelectedSitesAndReportsOfflineOne(t *testing.T) {
	f := newSimFleet(t, 10)
	machines := f.startAll(9)
	f.require(api.ExitUsage, "", "--sites", "all", "token", "rotate", "--yes")
	r := f.require(api.ExitTimeout, "", "--sites", "ring=1", "token", "rotate", "--once", "x", "--yes")
	require.Contains(t, r.Stderr, "unreached (1): shop-0009")
	require.Contains(t, r.Stderr, "muster --site shop-0001 token show")
	for i, m := range machines {
		m.with(func() { require.Len(t, m.rotations, i%2) })
	}

	var results []fanout.SiteResult
	out := f.require(api.ExitOK, "", "--sites", "shop-000[12]", "config", "status", "-o", "json").Stdout
	require.NoError(t, json.Unmarshal([]byte(out), &results))
	require.Len(t, results, 2)
	require.Contains(t, string(results[1].Result), `"done"`)
}

func TestFanOut_ReportsHangingSiteAndInterruption(t *testing.T) {
	f := newSimFleet(t, 1)
	m := f.startAll(1)[0]
	rotate := func(ctx context.Context, onCall func()) fanout.Outcome {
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
		var results []fanout.SiteResult
		require.NoError(t, json.Unmarshal([]byte(stdout.String()), &results))
		return results[0].Outcome
	}
	ctx, interrupt := context.WithCancel(t.Context())
	require.Equal(t, fanout.OutcomeInterrupted, rotate(ctx, interrupt))

	defer func(normal time.Duration) { fanout.SiteTimeout = normal }(fanout.SiteTimeout)
	fanout.SiteTimeout = 200 * time.Millisecond
	require.Equal(t, fanout.OutcomeUnreached, rotate(t.Context(), func() {}))
}

func TestFanOut_RejectsAmbiguousUse(t *testing.T) {
	f := newSimFleet(t, 1)
	for _, args := range []string{
		"--sites= status", "--sites nowhere status", "--sites a=b=c status", "--sites [ status", "--sites all node reboot",
		"--sites all rollout status --watch",
		"--sites all --site shop-0000 status", "user remove anna --dry-run", "--sites all ui --site shop-0000",
		"--sites shop-0000,typo status", "--sites , status", "token rotate -o json",
	} {
		f.require(api.ExitUsage, "", strings.Fields(args)...)
	}
}

// BenchmarkSites measures `muster fleet` with 1,000 sites. The sites and the relay run in the same process as the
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
		problems := f.require(api.ExitOK, "", "fleet", "--cached").Stdout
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
