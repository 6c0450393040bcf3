package site

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/benchdoc"
)

// BenchmarkSQLitePowerCut counts the acknowledged writes that the only master loses in a power cut.
func BenchmarkSQLitePowerCut(b *testing.B) {
	config := newConfig(b)
	config.MinimumNodes = 1
	s := startSite(b, 1, config)
	s.waitReady(readyTimeout)
	require.NoError(b, s.CheckDataDisks())
	w := s.startWriter("n1")
	var lostWrites []int
	var lostTime []time.Duration
	checked := 0
	for b.Loop() {
		// The cut comes at a random point of SQLite's checkpoints and of the kernel's writeback.
		target := checked + 20 + rand.N(120)
		s.eventually(readyTimeout, "writes are acknowledged", func() error { return w.checkCountAbove(target) })
		time.Sleep(rand.N(time.Second))
		cut := time.Now()
		s.cutPower("n1")
		acked := w.snapshot().acked[checked:]
		checked += len(acked)
		require.NoError(b, s.Start(b.Context(), "n1"))
		s.waitReady(readyTimeout)

		stored, err := s.kubectl("get", "configmaps", "-o", "jsonpath={.items[*].metadata.name}")
		require.NoError(b, err)
		names := strings.Fields(stored)
		lost := slices.DeleteFunc(acked, func(name string) bool { return slices.Contains(names, name) })
		var window time.Duration
		if len(lost) > 0 {
			sent, err := strconv.ParseInt(strings.Split(lost[0], "-")[1], 10, 64) // see writeLoop
			require.NoError(b, err)
			window = cut.Sub(time.Unix(0, sent))
		}
		lostWrites, lostTime = append(lostWrites, len(lost)), append(lostTime, window)
	}
	body := fmt.Sprintf(sqlitePowerCutSection, describeK3s(), len(lostWrites), checked,
		benchdoc.Quantile(lostWrites, 0.5), benchdoc.Quantile(lostWrites, 1),
		benchdoc.Quantile(lostTime, 0.5).Seconds(), benchdoc.Quantile(lostTime, 1).Seconds())
	b.Log(lostWrites, "\n"+body)
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, benchdoc.Write(path, "SQLitePowerCut", body, "make -C e2e/bench faults BENCH=SQLitePowerCut"))
	}
}

const sqlitePowerCutSection = `## Data loss after a power cut with a single master

On %s, with kine and SQLite on ext4. A client creates a ConfigMap, waits 0.2 s, and repeats.
Each of %d cuts discards what the kernel has not written to the disk. %d writes were acknowledged in all.

| per power cut | median | worst |
| --- | --- | --- |
| acknowledged writes lost | %d | %d |
| age of the oldest lost write | %.1f s | %.1f s |
`
