package site

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/benchdoc"
	"github.com/muster-edge/muster/lab"
)

const (
	// scaleTimeout bounds the wait until every machine of a group has a role.
	scaleTimeout = 6 * time.Minute
	// scaleTarget is the target time for the largest group.
	scaleTarget = 3 * time.Minute
	// maxCostGrowth limits the ratio of an idle worker's usage in the largest group to that in the smallest.
	maxCostGrowth = 1.5
	// sampleWindow is the duration of one sample. The two samples start settlingDelay and idleDelay after the last role
	// is assigned. While the site settles, members close the connections that they needed only for joining, and Go
	// frees that memory within two minutes and returns it gradually. The settling sample is reported but has no target.
	sampleWindow             = time.Minute
	settlingDelay, idleDelay = time.Minute, 4 * time.Minute
)

// scaleGroup holds the results of all rounds for one group size.
type scaleGroup struct {
	machines, rounds int
	singleSiteRounds int             // rounds that formed exactly one site
	durations        []time.Duration // until all had a role; successful rounds only
	settling, idle   costSamples

	site *testSite // this round's site; nil if a node got no role
}

// costSamples holds all workers' values for one minute, indexed like costMetrics.
type costSamples [len(costMetrics)][]float64

// costMetrics are the per-worker metrics and their formats.
var costMetrics = [...]struct{ what, format string }{
	{"CPU", "%.2f %%"},
	{"private memory", "%.1f MB"},
	{"traffic", "%.2f kB/s"},
	{"connections", "%.0f"},
}

// BenchmarkIdleWorkers compares the workers of small and large sites: `make -C e2e/bench workers`.
func BenchmarkIdleWorkers(b *testing.B) {
	groups := []*scaleGroup{{machines: 10}, {machines: 30}, {machines: 60}}
	for b.Loop() {
		runScaleRound(b, groups)
	}
	text := scaleTable(groups) + "\n" + scaleTargets(groups)
	b.Logf("\n%s", text)
	if strings.Contains(text, "FAIL") {
		b.Error("a target was missed")
	}
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		about := fmt.Sprintf(`## Simultaneous boot at scale

Nodes with the same configuration (three masters, `+"`minimum_nodes: 5`"+`, no Kubernetes) boot simultaneously on one lab LAN, on %d cores.
The first site has 10 nodes. Sites of 30 and 60 follow on separate LANs while the earlier ones keep running. All workers are
sampled together in the second minute after the last role is assigned, while they close connections and release memory, and
in the fifth, when they are idle. CPU (as a percentage of one core) and private memory cover the agent and its WireGuard
process. Traffic counts both directions on the link, and connections are the agent's connected peers. Values are medians,
with the 95th percentile in brackets.

`, runtime.NumCPU())
		require.NoError(b, benchdoc.Write(path, "Scale", about+text, fmt.Sprintf("make -C e2e/bench workers N=%d", groups[0].rounds)))
	}
}

// runScaleRound starts each group on its own LAN, then samples them together. The largest starts last, so it has the
// least CPU and the least time to settle.
func runScaleRound(b *testing.B, groups []*scaleGroup) {
	for _, g := range groups {
		g.powerOn(b)
	}
	time.Sleep(settlingDelay)
	sampleCosts(b, groups, "a worker that settles", func(g *scaleGroup) *costSamples { return &g.settling })
	time.Sleep(idleDelay - settlingDelay - sampleWindow)
	sampleCosts(b, groups, "an idle worker", func(g *scaleGroup) *costSamples { return &g.idle })
	for _, g := range groups {
		if g.site != nil {
			require.NoError(b, g.site.Down(b.Context()))
		}
	}
}

// powerOn starts the machines. If they form no site or two sites, that is recorded as a result rather than an error.
func (g *scaleGroup) powerOn(b *testing.B) {
	config := newConfig(b)
	config.Masters, config.MinimumNodes, config.NoK3s = 2, 5, true
	s := startSite(b, g.machines, config, withoutK3sBinary)
	g.site = nil
	g.rounds++
	var progress bytes.Buffer
	err := s.WaitUntil(b.Context(), lab.MilestoneRoles, scaleTimeout, &progress)
	if !errors.Is(err, lab.ErrTimeout) {
		require.NoError(b, err)
	}
	result := "some nodes have no role after " + scaleTimeout.String()
	if err == nil {
		elapsed := s.timeToRoles()
		g.durations = append(g.durations, elapsed)
		result = fmt.Sprintf("all have a role after %.1f s", elapsed.Seconds())
	} else {
		b.Logf("%s", &progress)
	}
	sites := s.siteSizes()
	if slices.Equal(sites, []int{g.machines}) {
		g.singleSiteRounds++
	}
	b.Logf("%d machines, round %d: sites of %v machines; %s", g.machines, g.rounds, sites, result)
	if err != nil {
		require.NoError(b, s.Down(b.Context()))
		return
	}
	g.site = s
}

// timeToRoles returns the time from the agents' start until the last had a role.
func (s *testSite) timeToRoles() time.Duration {
	s.t.Helper()
	raw, err := os.ReadFile(filepath.Join(s.Dir(), "timeline.json"))
	require.NoError(s.t, err)
	var timeline lab.Timeline
	require.NoError(s.t, json.Unmarshal(raw, &timeline))
	return time.Duration(timeline.Site[lab.MilestoneRoles] * float64(time.Second))
}

// siteSizes returns the size of each site. It skips nodes that have no site or do not respond.
func (s *testSite) siteSizes() []int {
	s.t.Helper()
	members := map[string]int{}
	for _, name := range s.names() {
		if status, err := s.status(name); err == nil && status.Site != "" {
			members[status.Site]++
		}
	}
	var sizes []int
	for _, n := range members {
		sizes = append(sizes, n)
	}
	slices.Sort(sizes)
	return sizes
}

// usage is a machine's cumulative resource usage.
type usage struct {
	at            time.Time
	cpu           float64 // seconds
	privateMemory uint64  // bytes, now
	traffic       int     // bytes
}

// sampleCosts samples the workers of all groups over the same sampleWindow.
func sampleCosts(b *testing.B, groups []*scaleGroup, label string, samples func(*scaleGroup) *costSamples) {
	watched := slices.DeleteFunc(slices.Clone(groups), func(g *scaleGroup) bool { return g.site == nil })
	start := time.Now()
	before := make([]map[string]usage, len(watched))
	for i, g := range watched {
		before[i] = g.site.readUsage(g.site.byRole()["worker"])
	}
	time.Sleep(time.Until(start.Add(sampleWindow)))
	for i, g := range watched {
		g.add(b, label, samples(g), before[i], g.site.readUsage(slices.Sorted(maps.Keys(before[i]))))
	}
}

// add records each worker's usage between two readings.
func (g *scaleGroup) add(b *testing.B, label string, all *costSamples, before, after map[string]usage) {
	var sum [len(costMetrics)]float64
	for name, prev := range before {
		cur := after[name]
		elapsed := cur.at.Sub(prev.at).Seconds()
		for i, value := range []float64{
			(cur.cpu - prev.cpu) / elapsed * 100,
			float64(cur.privateMemory) / 1e6,
			float64(cur.traffic-prev.traffic) / elapsed / 1e3,
			g.site.metric(name, "muster_peers_connected"),
		} {
			all[i] = append(all[i], value)
			sum[i] += value
		}
	}
	means := make([]string, len(costMetrics))
	for i, cost := range costMetrics {
		means[i] = fmt.Sprintf("%s "+cost.format, cost.what, sum[i]/float64(len(before)))
	}
	b.Logf("%d machines, round %d: %s, mean: %s", g.machines, g.rounds, label, strings.Join(means, ", "))
}

// readUsage returns the usage of the named nodes, which must run only Muster.
func (s *testSite) readUsage(names []string) map[string]usage {
	s.t.Helper()
	nodes := map[string]string{} // by network namespace
	inits := map[int]bool{}      // PID 1 of each node is the lab's
	for _, row := range s.rows() {
		network, err := os.Readlink(row.NetNS)
		require.NoError(s.t, err)
		nodes[network], inits[row.PID] = row.Name, true
	}
	all := map[string]usage{}
	processes, err := procfs.AllProcs()
	require.NoError(s.t, err)
	for _, p := range processes {
		network, readErr := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", p.PID))
		name := nodes[network]
		if readErr != nil || inits[p.PID] || !slices.Contains(names, name) {
			continue
		}
		stat, readErr := p.Stat()
		if readErr != nil {
			continue
		}
		memory, readErr := p.ProcSMapsRollup()
		if readErr != nil {
			continue
		}
		u := all[name]
		u.cpu += stat.CPUTime()
		u.privateMemory += memory.PrivateDirty + memory.Swap
		all[name] = u
	}
	for _, name := range names {
		u := all[name]
		u.at, u.traffic = time.Now(), s.portBytes(name)
		all[name] = u
	}
	return all
}

// metric returns the value of an agent's metric that has no labels.
func (s *testSite) metric(name, metric string) float64 {
	s.t.Helper()
	metrics := s.run(name, "curl", "-sS", "--unix-socket", "/run/muster/muster.sock", "http://muster/metrics")
	_, rest, found := strings.Cut(metrics, "\n"+metric+" ")
	require.True(s.t, found, "the agent's metrics lack %s", metric)
	value, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.ParseFloat(value, 64)
	require.NoError(s.t, err)
	return n
}

func scaleTable(groups []*scaleGroup) string {
	roles := "| nodes | single site formed | all roles assigned |\n| --- | --- | --- |\n"
	workers, rule := "| nodes | minute |", "| --- | --- |"
	for _, cost := range costMetrics {
		workers += " " + cost.what + " |"
		rule += " --- |"
	}
	workers += "\n" + rule + "\n"
	for _, g := range groups {
		roles += fmt.Sprintf("| %d | %d of %d | %d of %d", g.machines, g.singleSiteRounds, g.rounds, len(g.durations), g.rounds)
		if len(g.durations) == 0 {
			roles += " |\n"
			continue
		}
		roles += ": " + benchdoc.FormatMedianP95(g.durations) + " |\n"
		workers += g.row("second", &g.settling) + g.row("fifth", &g.idle)
	}
	return roles + "\n" + workers
}

func (g *scaleGroup) row(minute string, all *costSamples) string {
	row := fmt.Sprintf("| %d | %s |", g.machines, minute)
	for i, cost := range costMetrics {
		row += fmt.Sprintf(" "+cost.format+" ("+cost.format+") |", benchdoc.Quantile(all[i], 0.5),
			benchdoc.Quantile(all[i], 0.95))
	}
	return row + "\n"
}

// scaleTargets evaluates the targets. groups must be in ascending order of size.
func scaleTargets(groups []*scaleGroup) string {
	targets := ""
	check := func(met bool, format string, args ...any) {
		verdict := "FAIL"
		if met {
			verdict = "PASS"
		}
		targets += "- " + fmt.Sprintf(format, args...) + ": " + verdict + "\n"
	}
	rounds, oneSite := 0, 0
	for _, g := range groups {
		rounds, oneSite = rounds+g.rounds, oneSite+g.singleSiteRounds
	}
	check(oneSite == rounds, "a single site always forms; %d of %d", oneSite, rounds)
	smallest, largest := groups[0], groups[len(groups)-1]
	if failed := largest.rounds - len(largest.durations); failed > 0 {
		check(false, "%d nodes always have a role within %s; %d of %d rounds timed out after %s",
			largest.machines, scaleTarget, failed, largest.rounds, scaleTimeout)
	} else {
		slowest := benchdoc.Quantile(largest.durations, 1)
		check(slowest <= scaleTarget, "%d nodes always have a role within %s; the slowest took %.1f s",
			largest.machines, scaleTarget, slowest.Seconds())
	}
	if len(smallest.durations) == 0 || len(largest.durations) == 0 {
		return targets // a site that timed out is not sampled
	}
	for i, cost := range costMetrics {
		few, many := benchdoc.Quantile(smallest.idle[i], 0.5), benchdoc.Quantile(largest.idle[i], 0.5)
		check(many > 0 && many <= maxCostGrowth*few,
			"%s of an idle worker: at most %.1f times as high with %d nodes as with %d; "+cost.format+" and "+cost.format,
			cost.what, maxCostGrowth, largest.machines, smallest.machines, many, few)
	}
	return targets
}
