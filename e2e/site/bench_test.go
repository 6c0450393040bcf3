package site

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/e2e/internal/benchdoc"
	"github.com/muster-edge/muster/lab"
)

// Each benchmark below is a separate section of docs/reference/benchmarks.md, so that it can be rerun alone.
// `make -C e2e/bench faults` runs each -benchtime times, and writes the sections to the file MUSTER_BENCH_OUT, if set.

// faultRows are the rows of each benchmark's table.
var faultRows = struct {
	sync.Mutex
	rows map[string][]string
}{rows: map[string][]string{}}

func reportFault(b *testing.B, desc string, runs int, result, target string, met bool) {
	b.Helper()
	switch {
	case target == "":
	case met:
		target += ": PASS"
	default:
		target += ": FAIL"
		b.Errorf("%s: %s, target missed: %s", desc, result, target)
	}
	faultRows.Lock()
	defer faultRows.Unlock()
	name := strings.TrimPrefix(b.Name(), "Benchmark")
	faultRows.rows[name] = append(faultRows.rows[name], fmt.Sprintf("| %s | %d | %s | %s |", desc, runs, result, target))
	table := "| measurement | runs | result | target |\n| --- | --- | --- | --- |\n" + strings.Join(faultRows.rows[name], "\n") +
		"\n"
	b.Logf("\n%s", table)
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, benchdoc.Write(path, name, table, "make -C e2e/bench faults BENCH="+name))
	}
}

func reportDurations(b *testing.B, desc string, all []time.Duration, target time.Duration) {
	b.Helper()
	text := ""
	if target > 0 {
		text = fmt.Sprintf("p95 ≤ %s", target)
	}
	reportFault(b, desc, len(all), benchdoc.FormatMedianP95(all), text, benchdoc.Quantile(all, 0.95) <= target)
}

// waitAllAlive waits until every node lists all nodes as ready.
func (s *testSite) waitAllAlive() {
	s.t.Helper()
	s.eventually(2*shortTimeout, "everybody sees everybody", func() error {
		for _, name := range s.names() {
			rows, err := s.ListNodes(s.t.Context(), name)
			if err != nil {
				return err
			}
			for _, row := range rows {
				if !row.Ready {
					return fmt.Errorf("%s sees %s %s: %s", name, row.Hostname, row.Phase, row.Reason)
				}
			}
			if len(rows) != len(s.names()) {
				return fmt.Errorf("%s sees %d nodes", name, len(rows))
			}
		}
		return nil
	})
}

// deathTimes returns, by peer ID, when a node's gossip declared others dead after since.
func (s *testSite) deathTimes(observers string, since time.Time) map[string]time.Time {
	s.t.Helper()
	found := map[string]time.Time{}
	lines := bufio.NewScanner(strings.NewReader(s.agentLog(observers)))
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		line := lines.Text()
		_, id, dead := strings.Cut(line, `msg="member dead"`)
		if !dead {
			continue
		}
		stamp, _, _ := strings.Cut(strings.TrimPrefix(line, "time="), " ")
		at, err := time.Parse(time.RFC3339Nano, stamp)
		require.NoError(s.t, err, line)
		_, id, _ = strings.Cut(id, "peer=")
		id, _, _ = strings.Cut(id, " ")
		if at.After(since) {
			found[id] = at
		}
	}
	require.NoError(s.t, lines.Err())
	return found
}

// BenchmarkCoordinatorLost cuts the coordinator's power.
func BenchmarkCoordinatorLost(b *testing.B) {
	s := startFiveNodeMesh(b)
	s.waitAllAlive()
	var detected, known, decided []time.Duration
	run := 0
	for b.Loop() {
		status, err := s.status(s.names()[0])
		require.NoError(b, err)
		rows := s.rows()
		var lost string
		for name, row := range rows {
			if row.ID == status.Coordinator {
				lost = name
			}
		}
		id, rest := rows[lost].ID, s.others(lost)
		master := slices.DeleteFunc(s.masters(), func(name string) bool { return name == lost })[0]
		run++
		cut := time.Now()
		require.NoError(b, s.Kill(b.Context(), lost))
		var deciding sync.WaitGroup
		var first time.Duration
		deciding.Go(func() {
			for try := 0; b.Context().Err() == nil && time.Since(cut) < shortTimeout; try++ {
				if _, err := s.Exec(
					b.Context(), master, "muster", "site", "dns", "set", fmt.Sprintf("lost%d", run), "192.0.2.1",
				); err == nil {
					first = time.Since(cut)
					return
				}
			}
		})
		s.eventuallyFast(shortTimeout, "all know the same other coordinator", func() error {
			next := ""
			for _, name := range rest {
				now, err := s.status(name)
				if err == nil &&
					(now.Coordinator == "" || now.Coordinator == id || next != "" && next != now.Coordinator) {
					err = fmt.Errorf("%s knows %q, another %q", name, now.Coordinator, next)
				}
				if err != nil {
					return err
				}
				next = now.Coordinator
			}
			return nil
		})
		known = append(known, time.Since(cut))
		deciding.Wait()
		require.NotZero(b, first, "nothing was decided")
		decided = append(decided, first)
		detected = append(detected, s.waitDead(id, rest, cut).Sub(cut))
		require.NoError(b, s.Start(b.Context(), lost))
		s.waitReady(shortTimeout)
		s.waitAllAlive()
	}
	reportDurations(b, "coordinator power cut: time until all 4 other nodes declare it dead", detected, 10*time.Second)
	reportDurations(b, "… until all 4 know the new coordinator", known, 10*time.Second)
	reportDurations(b, "… until a write submitted at the cut is committed", decided, 0)
}

// BenchmarkWorkerLost cuts a worker's power.
func BenchmarkWorkerLost(b *testing.B) {
	s := startFiveNodeMesh(b)
	s.waitAllAlive()
	masters := s.masters()
	workers := s.others(masters...)
	var detected []time.Duration
	for i := 0; b.Loop(); i++ {
		lost := workers[i%len(workers)]
		id := s.rows()[lost].ID
		cut := time.Now()
		require.NoError(b, s.Kill(b.Context(), lost))
		detected = append(detected, s.waitDead(id, s.others(lost), cut).Sub(cut))
		require.NoError(b, s.Start(b.Context(), lost))
		s.waitReady(shortTimeout)
		s.waitAllAlive()
	}
	reportDurations(b, "worker power cut: time until all 4 other nodes declare it dead", detected, 10*time.Second)
}

// waitDead waits until all observers declare a node dead, and returns when the last one did.
func (s *testSite) waitDead(id string, observers []string, since time.Time) (last time.Time) {
	s.t.Helper()
	s.eventuallyFast(shortTimeout, "all call it dead", func() error {
		for _, name := range observers {
			at, dead := s.deathTimes(name, since)[id]
			if !dead {
				return errors.New(name + " does not")
			}
			if at.After(last) {
				last = at
			}
		}
		return nil
	})
	return last
}

// eventuallyFast is like eventually with a shorter poll interval.
func (s *testSite) eventuallyFast(limit time.Duration, desc string, check func() error) {
	s.t.Helper()
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		require.Less(s.t, time.Since(start), limit, "%s: %v", desc, err)
	}
}

// BenchmarkDecisions measures ledger commits through one master's status API.
func BenchmarkDecisions(b *testing.B) {
	s := startFiveNodeMesh(b)
	s.waitAllAlive()
	master := s.masters()[0]
	const count = 200
	modes := []struct {
		what        string
		parallelism int
		durations   []time.Duration
	}{{what: "sequential", parallelism: 1}, {what: "8 concurrent", parallelism: 8}}
	for b.Loop() {
		for i, w := range modes {
			script := fmt.Sprintf(`for i in $(seq %d); do
[ $i = 1 ] || echo next
echo unix-socket=/run/muster/muster.sock; echo fail; echo silent; echo url=http://muster/v1/dns/d$i; echo request=PUT; echo 'data="[\"192.0.2.1\"]"'; done >/tmp/decide
begun=$(date +%%s%%N)
curl -Z --parallel-max %d -K /tmp/decide >/dev/null
echo $(( $(date +%%s%%N) - begun ))`, count, w.parallelism)
			ns, err := strconv.ParseInt(strings.TrimSpace(s.run(master, "sh", "-ec", script)), 10, 64)
			require.NoError(b, err)
			modes[i].durations = append(w.durations, time.Duration(ns))
		}
	}
	for _, w := range modes {
		perSecond := func(q float64) float64 { return count / benchdoc.Quantile(w.durations, q).Seconds() }
		reportFault(b, "ledger commits per second through one master, "+w.what+" (5th percentile in brackets)", len(w.durations),
			fmt.Sprintf("%.0f /s (%.0f)", perSecond(0.5), perSecond(0.95)), "", true)
	}
}

// BenchmarkFalsePositives counts live nodes that gossip declares dead.
func BenchmarkFalsePositives(b *testing.B) {
	if b.N > 1 {
		return // already measured in the call with b.N = 1
	}
	s := startFiveNodeMesh(b)
	s.waitAllAlive()
	start := time.Now()
	dead := func() (n int) {
		for _, name := range s.names() {
			n += len(s.deathTimes(name, start))
		}
		return n
	}
	const freezes = 20
	for i := range freezes {
		frozen := s.names()[i%5]
		require.NoError(b, s.Signal(b.Context(), frozen, unix.SIGSTOP))
		time.Sleep(3 * time.Second)
		require.NoError(b, s.Signal(b.Context(), frozen, unix.SIGCONT))
		time.Sleep(3 * time.Second)
	}
	n := dead()
	reportFault(b, "one node frozen for 3 s: nodes wrongly declared dead", freezes, strconv.Itoa(n), "none", n == 0)

	start = time.Now()
	loss := 10.0
	for _, name := range s.names() {
		require.NoError(b, s.Link(b.Context(), name, lab.LinkChange{Loss: &loss}))
	}
	time.Sleep(10 * time.Minute)
	n = dead()
	reportFault(b, "10 % packet loss on every link for 10 minutes: nodes wrongly declared dead", 1, strconv.Itoa(n), "none", n == 0)
}

// revocationWindow is how long after a revocation its effect is watched.
const revocationWindow = 5 * time.Second

// BenchmarkRevocation revokes nodes under a continuous ping, and measures when the replies stop.
func BenchmarkRevocation(b *testing.B) {
	config := newConfig(b)
	config.MinimumNodes, config.NoK3s = 2, true
	s := startSite(b, 3, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	master := s.byRole()["master"][0]
	observer := s.others(master)[0]
	var silent []time.Duration
	for b.Loop() {
		s.waitAllAlive()
		out := s.others(master, observer)[0]
		to := s.rows()[out].Address
		s.run(observer, "ping", "-c", "1", "-w", "10", to)
		last := s.startPing(observer, to)
		revokedAt := time.Now()
		token := strings.TrimSpace(s.run(master, "muster", "node", "revoke", s.rows()[out].Hostname, "--yes"))
		time.Sleep(revocationWindow)
		end := last().Sub(revokedAt)
		require.Less(b, end, revocationWindow-time.Second, "packets still come through")
		silent = append(silent, end)
		config.Token = token
		require.NoError(b, s.Wipe(b.Context(), out))
		require.NoError(b, s.Configure(b.Context(), out, config.yaml(b)))
		require.NoError(b, s.Start(b.Context(), out))
		s.waitReady(shortTimeout)
	}
	reportDurations(b, "worker revoked in a 3-node site: time until its last packet to or from a peer", silent, 0)
}

// BenchmarkMasterReplaced repeatedly replaces a lost master of a site with Kubernetes. Each lost node returns as the
// worker that is promoted next.
func BenchmarkMasterReplaced(b *testing.B) {
	const replaceAfter = 20 * time.Second
	config := newConfig(b)
	config.Masters, config.MinimumNodes, config.ReplaceAfter = 2, 4, replaceAfter
	s := startSite(b, 4, config)
	s.waitReady(readyTimeout)
	s.waitFormed(readyTimeout, "n1")
	var elapsed []time.Duration
	for b.Loop() {
		s.waitAllAlive()
		worker, lost := s.byRole()["worker"][0], s.byRole()["master/ha"][0]
		cut := time.Now()
		require.NoError(b, s.Kill(b.Context(), lost))
		s.waitRows(replaceTimeout, "the worker serves in its place",
			func(row lab.NodeStatus) bool { return row.Role == "master/ha" && row.Ready }, worker)
		elapsed = append(elapsed, time.Since(cut)-replaceAfter)
		require.NoError(b, s.Start(b.Context(), lost))
		s.waitRows(replaceTimeout, "it is a worker, and Ready",
			func(row lab.NodeStatus) bool { return row.Role == "worker" && row.Ready }, lost)
	}
	reportDurations(b, "master power cut in a 4-node site (fake K3s): time after replace_after until a promoted worker serves", elapsed, 0)
}

// BenchmarkIdleWithRelay measures idle traffic in a site where two nodes are connected through a relay.
func BenchmarkIdleWithRelay(b *testing.B) {
	const window = time.Minute
	config := newConfig(b)
	config.NoK3s, config.MinimumNodes, config.Bootstrap = true, 4, []string{"/dns4/n1.lab/udp/4847/quic-v1"}
	s := startSite(b, 4, config, withoutK3sBinary, func(o *siteOptions) {
		o.NAT = map[string]lab.NAT{"n3": lab.NATSymmetric, "n4": lab.NATSymmetric}
	})
	s.waitReady(formTimeout)
	s.waitAllAlive()
	s.waitPaths("n3", "n4", "relay")
	nodes := []struct {
		name, what string
		rates      []int
	}{
		{name: "n1", what: "the relaying node"},
		{name: "n2", what: "a node with direct paths to all peers"},
		{name: "n3", what: "a node behind symmetric NAT"},
	}
	for b.Loop() {
		before := make([]int, len(nodes))
		for i, n := range nodes {
			before[i] = s.portBytes(n.name)
		}
		time.Sleep(window)
		for i, n := range nodes {
			nodes[i].rates = append(n.rates, (s.portBytes(n.name)-before[i])/int(window.Seconds()))
		}
	}
	s.waitPaths("n3", "n4", "relay")
	for _, n := range nodes {
		result := fmt.Sprintf("%.2f kB/s (%.2f)",
			float64(benchdoc.Quantile(n.rates, 0.5))/1000, float64(benchdoc.Quantile(n.rates, 0.95))/1000)
		reportFault(b, "idle 4-node site, two nodes behind symmetric NAT: traffic (in and out) of "+n.what+
			", one minute per run", len(n.rates), result, "", true)
	}
}
