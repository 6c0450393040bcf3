package site

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/e2e/internal/benchdoc"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	benchFileCount  = 100
	benchFileSize   = 200 << 10 // bytes, incompressible
	benchImageSize  = benchFileCount * benchFileSize
	benchUplinkRate = 10_000_000 / 8 // bytes per second, shared by all machines
)

// pullStats records the duration and uplink traffic of image pulls.
type pullStats struct {
	durations []time.Duration
	images    []float64 // uplink traffic, in multiples of the image size
}

func (p *pullStats) add(start time.Time, bytes int64) {
	p.durations = append(p.durations, time.Since(start))
	p.images = append(p.images, float64(bytes)/benchImageSize)
}

func (p *pullStats) median() (time.Duration, float64) {
	return benchdoc.Quantile(p.durations, 0.5), benchdoc.Quantile(p.images, 0.5)
}

// BenchmarkImages pulls a partly changed image over a slow uplink in three ways: on one machine, on all machines in a
// rollout, and on all machines independently. The last is limited by the uplink.
func BenchmarkImages(b *testing.B) {
	rows := []string{
		"| nodes | changed | single node | independent pulls | rollout | CPU time per node | steal | uplink target | time target |",
		"| --- | --- | --- | --- | --- | --- | --- | --- | --- |",
	}
	before := benchTree(benchFileCount)
	for _, nodes := range []int{2, 5, 10} {
		b.Run(fmt.Sprint(nodes), func(b *testing.B) {
			s := startBenchSite(b, nodes, before)
			master := s.masters()[0]
			agent, err := s.Client(b.Context(), s.rows()[master].ID)
			require.NoError(b, err)
			defer agent.Close()
			percents := []int{1, 10, 100}
			alone, each, together := map[int]*pullStats{}, map[int]*pullStats{}, map[int]*pullStats{}
			used, stolen := map[int][]time.Duration{}, map[int][]float64{}
			for _, percent := range percents {
				alone[percent], each[percent], together[percent] = &pullStats{}, &pullStats{}, &pullStats{}
			}
			measure := func(mode string, round, percent int, p *pullStats, do func(source string)) {
				version := fmt.Sprintf("v2-%d-%d-%s", round, percent, mode)
				uplink := rate.NewLimiter(benchUplinkRate, 16<<10)
				reg, source := s.startRegistry(buildImage(b, version, mutateTree(before, version, percent)), uplink)
				unix.Sync() // otherwise the test's three copies of the image are flushed mid-round
				start := time.Now()
				do(source)
				p.add(start, reg.sent.Load())
				b.Logf("%d machines, %s: %.2f s, %.3f images", nodes, version, p.durations[round].Seconds(), p.images[round])
			}
			rounds := 0
			for ; b.Loop(); rounds++ {
				for _, percent := range percents {
					measure("alone", rounds, percent, alone[percent], func(source string) { s.stage(source, master) })
					cpuBefore := s.cpuTimes(master)
					measure("rollout", rounds, percent, together[percent], func(source string) {
						share := cpuStealDuring(b, func() { s.stageInRollout(source, master, agent) })
						stolen[percent] = append(stolen[percent], share)
					})
					for name, now := range s.cpuTimes(master) {
						used[percent] = append(used[percent], now-cpuBefore[name])
					}
					s.run(master, "muster", "rollout", "undo")
				}
			}
			// The manual pulls run last. A machine keeps a manually staged image until the site selects another, so in
			// a later rollout it would not pull concurrently with the master.
			for round := range rounds {
				for _, percent := range percents {
					measure("each", round, percent, each[percent], func(source string) { s.stage(source, s.names()...) })
				}
			}
			for _, percent := range percents {
				one, _ := alone[percent].median()
				independent, many := each[percent].median()
				elapsed, images := together[percent].median()
				maxImages := 1.1
				if percent == 1 {
					maxImages = 0.05
				}
				verdicts := map[bool]string{true: "PASS", false: "FAIL"}
				maxTime := one*105/100 + 2*time.Second
				timeVerdict := verdicts[elapsed <= maxTime]
				if runtime.NumCPU() < nodes {
					timeVerdict = "no verdict"
				}
				rows = append(rows, fmt.Sprintf(
					"| %d | %d %% | %.1f s | %.1f s, %.2f images | %.1f s, %.2f images | %.2f s | %.0f %% | "+
						"%g images: %s | %.1f s: %s |",
					nodes, percent, one.Seconds(), independent.Seconds(), many, elapsed.Seconds(), images,
					benchdoc.Quantile(used[percent], 0.5).Seconds(), 100*benchdoc.Quantile(stolen[percent], 0.5),
					maxImages, verdicts[images <= maxImages], maxTime.Seconds(), timeVerdict))
			}
		})
	}
	table := imagesSectionHeader + strings.Join(rows, "\n") + "\n"
	b.Logf("\n%s", table)
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, benchdoc.Write(path, "Images", table, "make -C e2e/bench images"))
	}
}

const imagesSectionHeader = `## Image distribution time and bandwidth

Median time until every node has staged a 20 MB image, and the uplink traffic as a multiple of the image size. The uplink
runs at 10 Mbit/s and each node's link at 100 Mbit/s.

The time target is 1.05 times a single node's time plus 2 s. It assumes one CPU per node, so there is no verdict if the
host has fewer. If the host is a VM, "steal" is its CPU steal time during the rollout.

`

// cpuTimes returns the CPU time of each agent and its children, except on the excluded node.
func (s *testSite) cpuTimes(excluded string) map[string]time.Duration {
	s.t.Helper()
	times := map[string]time.Duration{}
	for name, row := range s.rows() {
		if name == excluded { // the CLI did its work
			continue
		}
		agent, err := procfs.NewProc(row.AgentPID)
		require.NoError(s.t, err)
		stat, err := agent.Stat()
		require.NoError(s.t, err)
		const tick = time.Second / 100 // USER_HZ
		times[name] = time.Duration(int(stat.UTime+stat.STime)+stat.CUTime+stat.CSTime) * tick
	}
	return times
}

// cpuStealDuring returns the fraction of CPU time that the hypervisor stole while do ran.
func cpuStealDuring(b *testing.B, do func()) float64 {
	b.Helper()
	proc, err := procfs.NewDefaultFS()
	require.NoError(b, err)
	before, err := proc.Stat()
	require.NoError(b, err)
	start := time.Now()
	do()
	elapsed := time.Since(start)
	after, err := proc.Stat()
	require.NoError(b, err)
	return (after.CPUTotal.Steal - before.CPUTotal.Steal) / elapsed.Seconds() / float64(len(after.CPU))
}

// benchTree returns the given number of files for an image.
func benchTree(files int) map[string]string {
	tree := map[string]string{}
	for n := range files {
		tree[fmt.Sprintf("usr/lib/%03d", n)] = ""
	}
	return mutateTree(tree, "v1", 100)
}

// mutateTree returns the next version's files, with the given percentage changed.
func mutateTree(before map[string]string, version string, percent int) map[string]string {
	after := maps.Clone(before)
	for n, name := range slices.Sorted(maps.Keys(before)) {
		if n%(100/percent) == 0 {
			content := make([]byte, benchFileSize)
			_, _ = rand.NewChaCha8(sha256.Sum256([]byte(version + name))).Read(content) // it never fails
			after[name] = string(content)
		}
	}
	return after
}

func startBenchSite(b *testing.B, nodes int, files map[string]string) *testSite {
	b.Helper()
	config := newConfig(b)
	config.NoK3s, config.MinimumNodes, config.Extra = true, nodes, insecureRegistries
	s := startSite(b, nodes, config, withImage(buildImage(b, "v1", files)))
	s.waitReady(readyTimeout)
	for _, name := range s.names() {
		s.run(name, "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", "100mbit", "burst", "64kb", "latency", "50ms")
	}
	return s
}

// stage makes the nodes pull an image concurrently and independently.
func (s *testSite) stage(source string, names ...string) {
	s.t.Helper()
	all := make([]error, len(names))
	var done sync.WaitGroup
	for i, name := range names {
		done.Go(func() { _, all[i] = s.Exec(s.t.Context(), name, "muster", "os", "upgrade", "--stage", source) })
	}
	done.Wait()
	require.NoError(s.t, errors.Join(all...))
}

// stageInRollout stages an image in a rollout whose maintenance window opens in three days, so no node reboots. agent
// is the master's API client.
func (s *testSite) stageInRollout(source, master string, agent *api.Client) {
	s.t.Helper()
	s.setConfig(master, "upgrade.window", time.Now().AddDate(0, 0, 3).Format("Mon")+" 02:00-03:00")
	s.run(master, "muster", "rollout", "start", source)
	// [testSite.eventually] may pause longer than a pull takes, and running `muster rollout status` ten times a second
	// would use a third of a CPU.
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for start := time.Now(); time.Since(start) < readyTimeout; <-ticker.C {
		if now, err := api.Call(s.t.Context(), agent, api.GetRollout, nil); err == nil && now.State != rollout.PhaseStaging {
			return
		}
	}
	require.Fail(s.t, "some machines do not have the image")
}
