package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/e2e/bench/idle"
	"github.com/muster-edge/muster/e2e/bench/report"
	"github.com/muster-edge/muster/e2e/bench/suite"
	"github.com/muster-edge/muster/e2e/bench/throughput"
)

// parseFlags parses the command line. Relative paths are resolved against the repository root, because `go run -C`
// changes the working directory.
func parseFlags(ctx context.Context, args []string) (suite.Config, error) {
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	only := flags.String("only", strings.Join(suite.Measurements, ","), "comma-separated measurements to run")
	peers := flags.String("peers", strings.Join(suite.PeerNames, ","), "comma-separated implementations to measure")
	quick := flags.Bool("quick", false,
		"smoke test with small sites and short runs; the results are not meaningful")
	out := flags.String("out", "docs/reference/benchmarks.md", "Markdown file to write the tables to")
	binary := flags.String("muster", "bin/muster", "path of the muster binary")
	nodes := flags.String("nodes", "3,5,10,20", "site sizes for Muster")
	edgevpnNodes := flags.String("edgevpn-nodes", "3,5,10",
		"site sizes for EdgeVPN, which takes about 10 s per node to converge")
	if err := flags.Parse(args); err != nil {
		return suite.Config{}, err
	}
	if flags.NArg() > 0 {
		return suite.Config{}, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	root, err := findRepoRoot()
	if err != nil {
		return suite.Config{}, err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return suite.Config{}, fmt.Errorf("find the cache directory: %w", err)
	}
	config := suite.Config{
		Muster:     resolvePath(root, *binary),
		PeersDir:   filepath.Join(root, "e2e/bench/peers"),
		Cache:      filepath.Join(cache, "muster"),
		Out:        resolvePath(root, *out),
		Commit:     describeCommit(ctx, root),
		Repeat:     repeatCommand(args),
		IdleNodes:  report.TargetNodes,
		Idle:       idle.Options{Settle: 20 * time.Second, Window: 60 * time.Second},
		Throughput: throughput.Options{Rounds: 15, Duration: 2 * time.Second, Pings: 100, Settle: 3 * time.Second},
		Output:     os.Stdout,
		Log:        os.Stderr,
	}
	if config.Measurements, err = parseNames("only", *only, suite.Measurements); err != nil {
		return suite.Config{}, err
	}
	if config.PeerNames, err = parseNames("peers", *peers, suite.PeerNames); err != nil {
		return suite.Config{}, err
	}
	if config.Nodes, err = parseSizes("nodes", *nodes); err != nil {
		return suite.Config{}, err
	}
	if config.EdgeVPNNodes, err = parseSizes("edgevpn-nodes", *edgevpnNodes); err != nil {
		return suite.Config{}, err
	}
	if *quick {
		config.Nodes, config.EdgeVPNNodes, config.IdleNodes = []int{3}, []int{3}, 3
		config.Idle = idle.Options{Settle: 2 * time.Second, Window: 10 * time.Second}
		config.Throughput = throughput.Options{Rounds: 1, Duration: 2 * time.Second, Pings: 20, Settle: time.Second}
	}
	return config, nil
}

// findRepoRoot finds the root of the repository above the working directory.
func findRepoRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", fmt.Errorf("find the repository: %w", err)
	}
	for ; ; dir = filepath.Dir(dir) {
		_, err := os.Stat(filepath.Join(dir, "e2e", "bench", "peers"))
		if err == nil {
			return dir, nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return "", fmt.Errorf("find the repository: %w", err)
		}
		if dir == filepath.Dir(dir) {
			return "", errors.New("find the repository: bench must be run inside it")
		}
	}
}

func resolvePath(root, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(root, path)
}

// describeCommit returns the current commit, with "+" if the tree is dirty, or "" if git fails.
func describeCommit(ctx context.Context, root string) string {
	out, err := exec.CommandContext(ctx, "git", "-C", root, "describe", "--always", "--exclude=*",
		"--dirty=+").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

func repeatCommand(args []string) string {
	if len(args) == 0 {
		return "make -C e2e/bench peers"
	}
	return fmt.Sprintf("make -C e2e/bench peers BENCH_ARGS=%q", strings.Join(args, " "))
}

func parseNames(name, list string, known []string) ([]string, error) {
	chosen := strings.Split(list, ",")
	for _, item := range chosen {
		if !slices.Contains(known, item) {
			return nil, fmt.Errorf("--%s: unknown value %q, want any of %s", name, item, strings.Join(known, ","))
		}
	}
	return chosen, nil
}

// maxNodes is the largest site that comfortably fits the benchmark's LAN.
const maxNodes = 200

func parseSizes(name, list string) ([]int, error) {
	var chosen []int
	for item := range strings.SplitSeq(list, ",") {
		size, err := strconv.Atoi(item)
		if err != nil || size < 2 || size > maxNodes {
			return nil, fmt.Errorf("--%s: %q is not a number of nodes from 2 to %d", name, item, maxNodes)
		}
		chosen = append(chosen, size)
	}
	return chosen, nil
}
