package main

import (
	"flag"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/bench/suite"
)

func TestBenchFlags_DefaultToAllMeasurements(t *testing.T) {
	config, err := parseFlags(t.Context(), nil)
	require.NoError(t, err)
	require.Equal(t, suite.Measurements, config.Measurements)
	require.Equal(t, suite.PeerNames, config.PeerNames)
	require.Equal(t, []int{3, 5, 10, 20}, config.Nodes)
	require.Equal(t, []int{3, 5, 10}, config.EdgeVPNNodes)
	require.Equal(t, 10, config.IdleNodes)
	require.Equal(t, 20*time.Second, config.Idle.Settle)
	require.Equal(t, time.Minute, config.Idle.Window)
	require.Equal(t, "make -C e2e/bench peers", config.Repeat)

	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	require.Equal(t, filepath.Join(root, "bin/muster"), config.Muster, "paths are relative to the repository")
	require.Equal(t, filepath.Join(root, "docs/reference/benchmarks.md"), config.Out)
	require.Equal(t, filepath.Join(root, "e2e/bench/peers"), config.PeersDir)
}

func TestBenchFlags_NarrowRunAndRecordCommand(t *testing.T) {
	config, err := parseFlags(t.Context(),
		strings.Fields("--only idle,throughput --peers muster --edgevpn-nodes 20 --out /tmp/x.md"))
	require.NoError(t, err)
	require.Equal(t, []string{"idle", "throughput"}, config.Measurements)
	require.Equal(t, []string{"muster"}, config.PeerNames)
	require.Equal(t, []int{20}, config.EdgeVPNNodes)
	require.Equal(t, "/tmp/x.md", config.Out)
	require.Equal(t, `make -C e2e/bench peers BENCH_ARGS="--only idle,throughput --peers muster --edgevpn-nodes 20 --out /tmp/x.md"`,
		config.Repeat)
}

func TestBenchFlags_QuickUsesSmallSites(t *testing.T) {
	config, err := parseFlags(t.Context(), []string{"--quick"})
	require.NoError(t, err)
	require.Equal(t, []int{3}, config.Nodes)
	require.Equal(t, 3, config.IdleNodes)
	require.Equal(t, 1, config.Throughput.Rounds)
}

func TestBenchFlags_RejectInvalidValues(t *testing.T) {
	for args, want := range map[string]string{
		"--only speed":         `--only: unknown value "speed", want any of throughput,convergence,idle`,
		"--peers tinc":         `--peers: unknown value "tinc"`,
		"--nodes 3,x":          `--nodes: "x" is not a number of nodes`,
		"--nodes 1":            `--nodes: "1" is not a number of nodes from 2 to 200`,
		"--edgevpn-nodes 1000": `--edgevpn-nodes: "1000"`,
		"throughput":           `unexpected argument "throughput"`,
	} {
		_, err := parseFlags(t.Context(), strings.Fields(args))
		require.ErrorContains(t, err, want)
	}
	_, err := parseFlags(t.Context(), []string{"-h"})
	require.ErrorIs(t, err, flag.ErrHelp)
}

func TestBenchFlags_RequireRepository(t *testing.T) {
	t.Chdir(t.TempDir())
	_, err := parseFlags(t.Context(), nil)
	require.ErrorContains(t, err, "bench must be run inside it")
}
