package sim

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/benchdoc"
)

// BenchmarkConvergence generates the table of virtual time and traffic by site size in docs/reference/benchmarks.md.
// `make -C e2e/bench sim` runs it. It writes the section if MUSTER_BENCH_OUT names the file.
func BenchmarkConvergence(b *testing.B) {
	const (
		rounds     = 20
		limitNodes = 1000
		limit      = 15 * time.Second
	)
	verdict := ""
	var table strings.Builder
	table.WriteString("| nodes | runs | site created | all roles and addresses assigned, median (p95) | write replicated to all, median (p95) | … 10 % loss | … coordinator lost | sent per node until then | idle traffic per node |\n")
	table.WriteString("| --- | --- | --- | --- | --- | --- | --- | --- | --- |\n")
	for range b.N {
		for _, nodes := range []int{3, 5, 10, 30, 100, 300, 1000} {
			var founded, placed, held, lossy, lost []time.Duration
			var sent, idle float64
			for seed := range uint64(rounds) {
				r := Run(Config{Seed: seed + 1, Nodes: nodes, Decision: true, Idle: seed == 0})
				require.Empty(b, r.Violations, "MUSTER_SIM_SEED=%d", seed+1)
				founded, placed, held = append(founded, r.Founded), append(placed, r.Assigned), append(held, r.Replicated)
				sent += float64(r.Gossip+r.Founding+r.Ledger) / float64(nodes) / float64(rounds)
				idle += r.Idle
				lossy = append(lossy,
					Run(Config{Seed: seed + 1, Nodes: nodes, Preformed: true, Decision: true, Loss: 0.1}).Replicated)
				lost = append(lost, Run(Config{
					Seed: seed + 1, Nodes: nodes, Preformed: true, Decision: true, CoordinatorLost: true,
				}).Replicated)
			}
			fmt.Fprintf(&table, "| %d | %d | %s | %s | %s | %s | %s | %.0f kB | %.2f kB/s |\n", nodes, rounds,
				benchdoc.FormatMedianP95(founded), benchdoc.FormatMedianP95(placed), benchdoc.FormatMedianP95(held), benchdoc.FormatMedianP95(lossy),
				benchdoc.FormatMedianP95(lost), sent/1e3, idle/1e3)
			if nodes == limitNodes {
				verdict = fmt.Sprintf("\nTarget: a write reaches %d nodes within %s: the slowest of %d took %.2f s: ",
					nodes, limit, rounds, slices.Max(held).Seconds())
				if slices.Max(held) <= limit && slices.Min(held) > 0 {
					verdict += "PASS\n"
				} else {
					verdict += "FAIL\n"
					b.Error(verdict)
				}
			}
		}
	}
	table.WriteString(verdict)
	b.Logf("\n%s", table.String())
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, benchdoc.Write(path, "simulation", reportHeader+"\n"+table.String(), "make -C e2e/bench sim"))
	}
}

const reportHeader = `## Simulated convergence time and traffic

The simulation (e2e/sim) runs the real planner and bootstrap state machine in virtual time, with models of gossip, Raft and
streams. Nodes power on within 3 s, packets take 1 ms, and the site has three masters and no Kubernetes. Times run from the
first power-on, or for a ledger write from its proposal. "Coordinator lost" cuts the coordinator's power just before the write.
`
