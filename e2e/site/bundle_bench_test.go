package site

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/e2e/internal/benchdoc"
)

const bundlesSectionHeader = `## Uplink traffic of a bundle

Bytes that the registry sends, including HTTP headers, when one 5.00 MB layer of a signed 25 MB bundle changes. In the
independent pulls, each node stages the same change from the registry without its peers. The target is 1.1 times the new
blobs plus 1 MB.

| nodes | independent pulls | rollout | target |
| --- | --- | --- | --- |
`

// BenchmarkBundles measures the uplink traffic of a one-layer change.
func BenchmarkBundles(b *testing.B) {
	const layerSize, target = 5_000_000, 5_000_000*11/10 + 1_000_000
	table, base := bundlesSectionHeader, randomData(4*layerSize)
	for _, nodes := range []int{2, 5, 10} {
		b.Run(fmt.Sprint(nodes), func(b *testing.B) {
			key := bundletest.NewKey(b)
			s := startSigningSite(b, nodes, key)
			uplink, releases := s.startBundleUplink(), 0
			measure := func(stage func(source string, next bundletest.Bundle)) int64 {
				releases++
				version := fmt.Sprintf("v%d", releases)
				next := layeredBundle(b, key, version, base, version+base[:layerSize])
				before := uplink.sent.Load()
				stage(uplink.publish(b, next), next)
				s.waitBundleStored(next, s.names()...)
				return uplink.sent.Load() - before
			}
			rollOut := func(source string, _ bundletest.Bundle) { s.startRollout(s.masters()[0], source) }
			measure(rollOut)
			var together, each []int64
			for b.Loop() {
				together = append(together, measure(rollOut))
				each = append(each, measure(s.stageWithoutPeers))
			}
			bytes := benchdoc.Quantile(together, 0.5)
			table += fmt.Sprintf("| %d | %.2f MB | %.2f MB | %.2f MB: %s |\n", nodes, float64(benchdoc.Quantile(each, 0.5))/1e6,
				float64(bytes)/1e6, target/1e6, map[bool]string{true: "PASS", false: "FAIL"}[bytes <= target])
		})
	}
	fmt.Print(table) // a parent benchmark's log is not shown
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, benchdoc.Write(path, "Bundles", table, "make -C e2e/bench bundles"))
	}
}

// stageWithoutPeers runs each node's staging worker without the socket on which the agent serves the peers' blobs.
func (s *testSite) stageWithoutPeers(source string, b bundletest.Bundle) {
	s.t.Helper()
	request := fmt.Sprintf(`{"operation":"stage-application","source":%q,"bundle":%q}`, source, b.Digest)
	// The worker stops when its input ends.
	script := strings.Join([]string{
		"cd /run/muster", "mv images.sock hidden.sock", "mkfifo input",
		`(echo "$1"; exec sleep 600) >input 2>&- & muster internal staging-worker <input`, "kill $!",
		"rm input", "mv hidden.sock images.sock",
	}, "\n")
	for _, name := range s.names() {
		require.Contains(s.t, s.run(name, "sh", "-ec", script, "sh", request), `"result"`)
	}
}
