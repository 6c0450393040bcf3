package image

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// BenchmarkUpgrade compares the bytes transferred by a delta update and by a full pull. It uses a 20 MB image with
// varying percentages of changed files, and optionally two root file systems given as BENCH_TREES=OLD:NEW.
func BenchmarkUpgrade(b *testing.B) {
	const files, size = 400, 50 << 10
	before := map[string]string{}
	for n := range files {
		before[fmt.Sprintf("usr/lib/%03d", n)] = random(size, uint64(n))
	}
	tree := localTree(b, before)
	for _, percent := range []int{1, 10, 100} {
		after := maps.Clone(before)
		for n := 0; n < files; n += 100 / percent {
			after[fmt.Sprintf("usr/lib/%03d", n)] = random(size, uint64(files+n))
		}
		b.Run(fmt.Sprintf("20MB/changed=%d%%", percent), func(b *testing.B) {
			compare(b, tree, localTree(b, after).Dir)
		})
	}
	if trees := filepath.SplitList(os.Getenv("BENCH_TREES")); len(trees) == 2 {
		b.Run("release", func(b *testing.B) { compare(b, indexTree(b, trees[0]), trees[1]) })
	}
}

// random returns incompressible data.
func random(n int, seed uint64) string {
	data := make([]byte, n)
	for i := range data {
		seed = seed*6364136223846793005 + 1442695040888963407
		data[i] = byte(seed >> 33)
	}
	return string(data)
}

// indexTree writes the file list that a slot would have.
func indexTree(b *testing.B, dir string) Tree {
	b.Helper()
	var sums bytes.Buffer
	require.NoError(b, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		name, err := filepath.Rel(dir, path)
		fmt.Fprintf(&sums, "%s  /%s\n", digestOf(data), name)
		return err
	}))
	const list = ".sums"
	require.NoError(b, os.WriteFile(filepath.Join(dir, list), sums.Bytes(), 0o600))
	b.Cleanup(func() { require.NoError(b, os.Remove(filepath.Join(dir, list))) })
	return Tree{dir, list}
}

func compare(b *testing.B, have Tree, next string) {
	out := b.TempDir()
	_, err := Pack(b.Context(), PackOptions{Root: next, Out: out, Platform: "linux/amd64", Version: "next"})
	require.NoError(b, err)
	var sent atomic.Int64
	host := startRegistry(b, metered(&sent))
	push(b, out, host, "v2")
	moved := map[string][]int64{}
	seconds := map[string][]float64{}
	for b.Loop() {
		for name, trees := range map[string][]Tree{"whole": nil, "part": {have}} {
			i := open(b, "oci:"+host+"/os:v2", Options{Insecure: true, Cache: b.TempDir()})
			i.Reuse(trees...)
			sent.Store(0)
			start := b.Elapsed()
			require.NoError(b, i.Pull(b.Context()))
			seconds[name] = append(seconds[name], (b.Elapsed() - start).Seconds())
			moved[name] = append(moved[name], sent.Load())
		}
	}
	for name := range moved {
		slices.Sort(moved[name])
		slices.Sort(seconds[name])
		b.ReportMetric(float64(moved[name][len(moved[name])/2])/1e6, name+"-MB")
		b.ReportMetric(seconds[name][len(seconds[name])/2], name+"-s")
	}
	b.ReportMetric(100*float64(moved["part"][0])/float64(moved["whole"][0]), "%")
	b.ReportMetric(0, "ns/op")
}
