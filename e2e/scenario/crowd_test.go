package scenario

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

	"github.com/muster-edge/muster/deploy/lab"
	"github.com/muster-edge/muster/e2e/section"
)

const (
	// crowdLimit is how long a crowd is waited for.
	crowdLimit = 6 * time.Minute
	// crowdBar is what the largest crowd may take.
	crowdBar = 3 * time.Minute
	// crowdGrowth is how many times as much an idle worker of the largest crowd may take as one of the smallest.
	crowdGrowth = 1.5
	// crowdWindow is how long workers are watched, and crowdRest how long after the last role that begins. At first
	// things settle: members close the connections that only the crowd needed, and Go collects what these held within
	// two minutes and gives it back page by page. That is shown beside the idle minute, and not judged.
	crowdWindow              = time.Minute
	crowdSettling, crowdRest = time.Minute, 4 * time.Minute
)

// crowd is what became of some machines that were switched on at once, in all rounds.
type crowd struct {
	machines, rounds int
	oneSite          int             // rounds that ended with one
	took             []time.Duration // until all had a role, of the rounds in which all had
	settling, idle   costs

	site *testSite // of this round; nil when somebody got no role
}

// costs are the figures of all workers in one minute, in the order of crowdCosts.
type costs [len(crowdCosts)][]float64

// crowdCosts are what each worker is measured by, and how a figure is shown.
var crowdCosts = [...]struct{ what, format string }{
	{"processor time", "%.2f %%"},
	{"private memory", "%.1f MB"},
	{"traffic", "%.2f kB/s"},
	{"connections", "%.0f"},
}

// BenchmarkCrowd switches machines on at once: `make bench-crowd`.
func BenchmarkCrowd(b *testing.B) {
	crowds := []*crowd{{machines: 10}, {machines: 30}, {machines: 60}}
	for b.Loop() {
		crowdRound(b, crowds)
	}
	text := crowdTable(crowds) + "\n" + crowdBars(crowds)
	b.Logf("\n%s", text)
	if strings.Contains(text, "FAIL") {
		b.Error("a bar was missed")
	}
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		about := fmt.Sprintf(`## Any number at once

Machines with one configuration (three masters, `+"`minimum_nodes: 5`"+`, no Kubernetes), switched on at the same moment on one LAN of the lab, on %d cores.
First 10 machines, then 30 on another LAN, then 60 on a third, while the others go on. All workers are watched side by side in the second minute after the
last role, while they close connections and give memory back, and in the fifth, when they are idle: the processor time of agent and WireGuard process as a
share of one core, the memory that the machine cannot have back from them, bytes both ways on the link, and machines that the control plane is connected to.
Median, and the 95th percentile in brackets.

`, runtime.NumCPU())
		require.NoError(b, section.Write(path, "Crowd", about+text, "make bench-crowd"))
	}
}

// crowdRound switches the crowds on, each on a LAN of its own, and then watches them side by side. The largest comes
// last: it has the least of the machine's time, and the least time to settle.
func crowdRound(b *testing.B, crowds []*crowd) {
	for _, c := range crowds {
		c.powerOn(b)
	}
	time.Sleep(crowdSettling)
	watch(b, crowds, "a worker that settles", func(c *crowd) *costs { return &c.settling })
	time.Sleep(crowdRest - crowdSettling - crowdWindow)
	watch(b, crowds, "an idle worker", func(c *crowd) *costs { return &c.idle })
	for _, c := range crowds {
		if c.site != nil {
			require.NoError(b, c.site.Down(b.Context()))
		}
	}
}

// powerOn switches the machines on. No site, or two, is a result and not an error.
func (c *crowd) powerOn(b *testing.B) {
	config := newConfig(b)
	config.Masters, config.MinimumNodes, config.NoK3s = 2, 5, true
	s := site(b, c.machines, config, withoutK3sBinary)
	c.site = nil
	c.rounds++
	var story bytes.Buffer
	err := s.WaitUntil(b.Context(), lab.UntilRoles, crowdLimit, &story)
	if !errors.Is(err, lab.ErrTimeout) {
		require.NoError(b, err)
	}
	result := "somebody has no role after " + crowdLimit.String()
	if err == nil {
		took := s.rolesAfter()
		c.took = append(c.took, took)
		result = fmt.Sprintf("all have a role after %.1f s", took.Seconds())
	} else {
		b.Logf("%s", &story)
	}
	sites := s.sites()
	if slices.Equal(sites, []int{c.machines}) {
		c.oneSite++
	}
	b.Logf("%d machines, round %d: sites of %v machines; %s", c.machines, c.rounds, sites, result)
	if err != nil {
		require.NoError(b, s.Down(b.Context()))
		return
	}
	c.site = s
}

// rolesAfter is how long after the start of the agents the last one had its role.
func (s *testSite) rolesAfter() time.Duration {
	s.t.Helper()
	raw, err := os.ReadFile(filepath.Join(s.Dir(), "timeline.json"))
	require.NoError(s.t, err)
	var timeline lab.Timeline
	require.NoError(s.t, json.Unmarshal(raw, &timeline))
	return time.Duration(timeline.Site[lab.UntilRoles] * float64(time.Second))
}

// sites is how many machines each site has; who is in none, or does not answer, counts nowhere.
func (s *testSite) sites() []int {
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

// use is what a machine's processes and link have taken so far.
type use struct {
	at        time.Time
	processor float64 // seconds
	private   uint64  // bytes, now
	traffic   int     // bytes
}

// watch adds what the workers of each crowd take in the same crowdWindow.
func watch(b *testing.B, crowds []*crowd, who string, of func(*crowd) *costs) {
	watched := slices.DeleteFunc(slices.Clone(crowds), func(c *crowd) bool { return c.site == nil })
	begun := time.Now()
	before := make([]map[string]use, len(watched))
	for i, c := range watched {
		before[i] = c.site.uses(c.site.byRole()["worker"])
	}
	time.Sleep(time.Until(begun.Add(crowdWindow)))
	for i, c := range watched {
		c.add(b, who, of(c), before[i], c.site.uses(slices.Sorted(maps.Keys(before[i]))))
	}
}

// add takes down what each worker took between two looks.
func (c *crowd) add(b *testing.B, who string, all *costs, before, after map[string]use) {
	var sum [len(crowdCosts)]float64
	for name, was := range before {
		is := after[name]
		elapsed := is.at.Sub(was.at).Seconds()
		for i, figure := range []float64{
			(is.processor - was.processor) / elapsed * 100,
			float64(is.private) / 1e6,
			float64(is.traffic-was.traffic) / elapsed / 1e3,
			c.site.connections(name),
		} {
			all[i] = append(all[i], figure)
			sum[i] += figure
		}
	}
	means := make([]string, len(crowdCosts))
	for i, cost := range crowdCosts {
		means[i] = fmt.Sprintf("%s "+cost.format, cost.what, sum[i]/float64(len(before)))
	}
	b.Logf("%d machines, round %d: %s, mean: %s", c.machines, c.rounds, who, strings.Join(means, ", "))
}

// uses looks at machines that run nothing but Muster, by name.
func (s *testSite) uses(names []string) map[string]use {
	s.t.Helper()
	nodes := map[string]string{} // by network namespace
	inits := map[int]bool{}      // PID 1 of each node is the lab's
	for _, row := range s.rows() {
		network, err := os.Readlink(row.NetNS)
		require.NoError(s.t, err)
		nodes[network], inits[row.PID] = row.Name, true
	}
	all := map[string]use{}
	processes, err := procfs.AllProcs()
	require.NoError(s.t, err)
	for _, p := range processes {
		network, gone := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", p.PID))
		name := nodes[network]
		if gone != nil || inits[p.PID] || !slices.Contains(names, name) {
			continue
		}
		stat, gone := p.Stat()
		if gone != nil {
			continue
		}
		memory, gone := p.ProcSMapsRollup()
		if gone != nil {
			continue
		}
		u := all[name]
		u.processor += stat.CPUTime()
		u.private += memory.PrivateDirty + memory.Swap
		all[name] = u
	}
	for _, name := range names {
		u := all[name]
		u.at, u.traffic = time.Now(), s.through(name)
		all[name] = u
	}
	return all
}

// connections is how many machines the control plane of a node is connected to.
func (s *testSite) connections(name string) float64 {
	s.t.Helper()
	metrics := s.run(name, "curl", "-sS", "--unix-socket", "/run/muster/muster.sock", "http://muster/metrics")
	_, rest, found := strings.Cut(metrics, "\nmuster_peers_connected ")
	require.True(s.t, found, "the agent's metrics lack muster_peers_connected")
	value, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.ParseFloat(value, 64)
	require.NoError(s.t, err)
	return n
}

func crowdTable(crowds []*crowd) string {
	roles := "| machines | one site | all have a role |\n| --- | --- | --- |\n"
	workers, rule := "| machines | minute |", "| --- | --- |"
	for _, cost := range crowdCosts {
		workers += " " + cost.what + " |"
		rule += " --- |"
	}
	workers += "\n" + rule + "\n"
	for _, c := range crowds {
		roles += fmt.Sprintf("| %d | %d of %d | %d of %d", c.machines, c.oneSite, c.rounds, len(c.took), c.rounds)
		if len(c.took) == 0 {
			roles += " |\n"
			continue
		}
		roles += ": " + section.Spread(c.took) + " |\n"
		workers += c.row("second", &c.settling) + c.row("fifth", &c.idle)
	}
	return roles + "\n" + workers
}

func (c *crowd) row(minute string, all *costs) string {
	row := fmt.Sprintf("| %d | %s |", c.machines, minute)
	for i, cost := range crowdCosts {
		row += fmt.Sprintf(" "+cost.format+" ("+cost.format+") |", section.Quantile(all[i], 0.5),
			section.Quantile(all[i], 0.95))
	}
	return row + "\n"
}

// crowdBars judges crowds of every size, the smallest first.
func crowdBars(crowds []*crowd) string {
	bars := ""
	judge := func(met bool, format string, args ...any) {
		verdict := "FAIL"
		if met {
			verdict = "PASS"
		}
		bars += "- " + fmt.Sprintf(format, args...) + ": " + verdict + "\n"
	}
	rounds, oneSite := 0, 0
	for _, c := range crowds {
		rounds, oneSite = rounds+c.rounds, oneSite+c.oneSite
	}
	judge(oneSite == rounds, "one site, every time; %d of %d", oneSite, rounds)
	smallest, largest := crowds[0], crowds[len(crowds)-1]
	slowest := section.Quantile(largest.took, 1)
	judge(len(largest.took) == largest.rounds && slowest <= crowdBar,
		"%d machines have a role within %s, every time; the slowest took %.1f s",
		largest.machines, crowdBar, slowest.Seconds())
	for i, cost := range crowdCosts {
		few, many := section.Quantile(smallest.idle[i], 0.5), section.Quantile(largest.idle[i], 0.5)
		judge(many > 0 && many <= crowdGrowth*few,
			"%s of an idle worker, at most %.1f times as much among %d as among %d; "+cost.format+" and "+cost.format,
			cost.what, crowdGrowth, largest.machines, smallest.machines, many, few)
	}
	return bars
}
