package site

import (
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/benchdoc"
)

const (
	// bootTimeout bounds the time until every node of a large site is running.
	bootTimeout = 10 * time.Minute
	// bootAftermath is how long work still counts after that. It exceeds the delay of the last planned dials.
	bootAftermath = 12 * time.Second

	// The targets for a site of bootTargetSize nodes. The CPU time is relative to a node among bootBaselineSize.
	bootBaselineSize, bootTargetSize = 10, 30
	maxHandshakesPerNode             = 8
	maxBootCPUGrowth                 = 1.4
)

// bootCosts holds one value for each run.
type bootCosts struct {
	handshakes, cpu []float64 // per node; CPU time in seconds
	durations       []time.Duration
}

// BenchmarkScale powers on many machines at once, and then cuts the power of all: `make -C e2e/bench scale`. Each size
// is a sub-benchmark, so -bench Scale/30 selects one. With -short, there is no power cut.
func BenchmarkScale(b *testing.B) {
	table := "| nodes | event | runs | handshakes per node | CPU seconds per node | all running |\n" +
		"| --- | --- | --- | --- | --- | --- |\n"
	boots, cuts := map[int]*bootCosts{}, map[int]*bootCosts{}
	for _, size := range []int{bootBaselineSize, bootTargetSize, 60} {
		boots[size], cuts[size] = new(bootCosts), new(bootCosts)
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			for b.Loop() {
				runBoot(b, size, boots[size], cuts[size])
			}
		})
		table += boots[size].row(size, "first boot") + cuts[size].row(size, "power cut")
	}
	text := table + "\n" + bootTargets(boots[bootBaselineSize], boots[bootTargetSize], cuts[bootTargetSize])
	fmt.Print("\n", text) // the log of a benchmark with sub-benchmarks is printed only on failure
	if strings.Contains(text, "FAIL") {
		b.Error("a target was missed")
	}
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		about := fmt.Sprintf(`## Start-up work

Nodes with the same configuration (three masters, no Kubernetes) boot simultaneously on one lab LAN, on %d cores, and form
one site. Then all lose power, and boot again. Work is counted until %s after the last node is running. A handshake is a
connection that passed admission, and CPU time covers the agent and its WireGuard process. Values are medians.

`, runtime.NumCPU(), bootAftermath)
		require.NoError(b, benchdoc.Write(path, "Boot", about+text, "make -C e2e/bench scale"))
	}
}

func runBoot(b *testing.B, size int, boot, cut *bootCosts) {
	config := newConfig(b)
	config.Masters, config.MinimumNodes, config.NoK3s = 2, 5, true
	s := startSite(b, size, config, withoutK3sBinary)
	boot.measure(s, "first boot", nil)
	if !testing.Short() {
		require.NoError(b, s.Kill(b.Context()))
		offsets := s.logOffsets()
		require.NoError(b, s.Start(b.Context()))
		cut.measure(s, "power cut", offsets)
	}
	require.NoError(b, s.Down(b.Context()))
}

// measure records the work of a site whose agents have just started.
func (c *bootCosts) measure(s *testSite, event string, logOffsets map[string]int) {
	elapsed := s.waitLoggedRunning(logOffsets)
	time.Sleep(bootAftermath)
	names, cpu := s.names(), 0.0
	for _, u := range s.readUsage(names) {
		cpu += u.cpu / float64(len(names))
	}
	handshakes := s.handshakesPerNode()
	require.Equal(s.t, []int{len(names)}, s.siteSizes())
	c.handshakes, c.cpu, c.durations = append(c.handshakes, handshakes), append(c.cpu, cpu), append(c.durations, elapsed)
	s.t.Logf("%s: running after %.1f s; per node, %.1f handshakes and %.2f CPU seconds",
		event, elapsed.Seconds(), handshakes, cpu)
}

// logOffsets returns the size of each agent's log.
func (s *testSite) logOffsets() map[string]int {
	offsets := map[string]int{}
	for _, name := range s.names() {
		offsets[name] = len(s.agentLog(name))
	}
	return offsets
}

var (
	loggedAsBootstrapped = regexp.MustCompile(`msg="site bootstrapped" node=(\w+) .*masters=(.*)`)
	loggedPhase          = regexp.MustCompile(`time=(\S+) .*msg=phase .*phase=(\w+)`)
)

// waitLoggedRunning waits until every node has logged, after its offset, that it is running. It returns the time since
// the first phase of any node. It reads only logs, because polling the agents would add to their work.
func (s *testSite) waitLoggedRunning(offsets map[string]int) time.Duration {
	s.t.Helper()
	var times []time.Time
	pending := s.names()
	s.eventually(bootTimeout, "all nodes are running", func() error {
		pending = slices.DeleteFunc(pending, func(name string) bool {
			log := s.agentLog(name)[offsets[name]:]
			if m := loggedAsBootstrapped.FindStringSubmatch(log); m != nil && strings.Contains(m[2], m[1]) {
				require.NoError(s.t, s.Prioritize(name))
			}
			phases := loggedPhase.FindAllStringSubmatch(log, -1)
			running := slices.IndexFunc(phases, func(m []string) bool { return m[2] == "running" })
			for _, m := range phases[:running+1] {
				at, err := time.Parse(time.RFC3339Nano, m[1])
				require.NoError(s.t, err)
				times = append(times, at)
			}
			return running >= 0
		})
		if len(pending) > 0 {
			return fmt.Errorf("not yet: %v", pending)
		}
		return nil
	})
	return slices.MaxFunc(times, time.Time.Compare).Sub(slices.MinFunc(times, time.Time.Compare))
}

// handshakesPerNode returns the connections that the running agents have admitted, divided by their number.
func (s *testSite) handshakesPerNode(except ...string) float64 {
	s.t.Helper()
	names, total := s.others(except...), 0.0
	for _, name := range names {
		total += s.metric(name, "muster_accepted_connections_total")
	}
	return total / float64(len(names))
}

func (c *bootCosts) row(size int, event string) string {
	if len(c.cpu) == 0 {
		return ""
	}
	return fmt.Sprintf("| %d | %s | %d | %.1f | %.2f | %.1f s |\n", size, event, len(c.cpu),
		benchdoc.Quantile(c.handshakes, 0.5), benchdoc.Quantile(c.cpu, 0.5), benchdoc.Quantile(c.durations, 0.5).Seconds())
}

// bootTargets evaluates the targets for which there are results.
func bootTargets(baseline, boot, cut *bootCosts) (targets string) {
	check := func(what string, value, limit float64) {
		verdict := "FAIL"
		if value <= limit {
			verdict = "PASS"
		}
		targets += fmt.Sprintf("- %d nodes, %s: %.2f, at most %v: %s\n", bootTargetSize, what, value, limit, verdict)
	}
	if len(boot.cpu) > 0 {
		check("handshakes per node at first boot", benchdoc.Quantile(boot.handshakes, 0.5), maxHandshakesPerNode)
	}
	if len(cut.cpu) > 0 {
		check("handshakes per node after a power cut", benchdoc.Quantile(cut.handshakes, 0.5), maxHandshakesPerNode)
	}
	if len(boot.cpu) > 0 && len(baseline.cpu) > 0 {
		check(fmt.Sprintf("CPU time per node relative to %d nodes", bootBaselineSize),
			benchdoc.Quantile(boot.cpu, 0.5)/benchdoc.Quantile(baseline.cpu, 0.5), maxBootCPUGrowth)
	}
	return targets
}
