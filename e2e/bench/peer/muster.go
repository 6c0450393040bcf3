package peer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/e2e/bench/lan"
)

// labUpTimeout bounds `muster lab up`. It guards against hangs and is not a performance target.
const labUpTimeout = 5 * time.Minute

// Muster is a site in Muster's own lab, driven through its command line, without K3s.
type Muster struct {
	bin   string
	dir   string
	nodes int
	up    *lan.Process
}

// NewMuster returns a peer that runs the muster binary bin. Stop removes the working directory dir.
func NewMuster(bin, dir string) *Muster { return &Muster{bin: bin, dir: dir} }

// Name implements Peer.
func (m *Muster) Name() string { return "muster" }

// Start implements Peer.
func (m *Muster) Start(ctx context.Context, nodes int) error {
	m.nodes = nodes
	if err := os.MkdirAll(m.dir, 0o700); err != nil {
		return fmt.Errorf("muster: create directory: %w", err)
	}
	token, err := output(exec.CommandContext(ctx, m.bin, "token", "generate"))
	if err != nil {
		return fmt.Errorf("muster: generate token: %w", err)
	}
	config := filepath.Join(m.dir, "config.yaml")
	if err := os.WriteFile(config, musterConfig(strings.TrimSpace(string(token)), nodes), 0o600); err != nil {
		return fmt.Errorf("muster: write configuration: %w", err)
	}
	cmd := exec.Command(m.bin, "lab", "up", "--nodes", strconv.Itoa(nodes), "--config", config,
		"--until", "roles", "--timeout", labUpTimeout.String(), "--dir", m.lab())
	m.up, err = lan.Start("muster lab up", cmd, filepath.Join(m.dir, "lab.log"))
	return err
}

// Join implements Peer. It uses the time that the lab recorded for the last agent to get a role and an address, because
// additional polling from here would slow the agents down. That time may be late by up to 250 ms plus one query, which
// counts against Muster.
func (m *Muster) Join(ctx context.Context) (JoinResult, error) {
	select {
	case <-ctx.Done():
		return JoinResult{}, fmt.Errorf("muster: wait for all nodes to join: %w: %s", context.Cause(ctx), m.up.Tail())
	case <-m.up.Done():
	}
	if _, err := m.up.Exited(); err != nil {
		return JoinResult{}, err
	}
	nodes, err := m.status(ctx)
	if err != nil {
		return JoinResult{}, err
	}
	joined := JoinResult{Addresses: make([]netip.Addr, m.nodes)}
	for i := range min(len(nodes), m.nodes) {
		if nodes[i].Role != "" {
			joined.Addresses[i] = nodes[i].Address
		}
	}
	if !allAssigned(joined.Addresses) {
		return JoinResult{}, fmt.Errorf("muster: the lab reports that all roles are assigned, but the "+
			"nodes disagree: %s",
			describeMissing(joined.Addresses))
	}
	timeline, err := os.ReadFile(filepath.Join(m.lab(), "timeline.json"))
	if err != nil {
		return JoinResult{}, fmt.Errorf("muster: read the convergence time: %w", err)
	}
	if joined.Elapsed, err = parseTimeline(timeline); err != nil {
		return JoinResult{}, fmt.Errorf("muster: read the convergence time: %w", err)
	}
	return joined, nil
}

// Command implements Peer.
func (m *Muster) Command(ctx context.Context, node int, argv ...string) *exec.Cmd {
	return exec.CommandContext(ctx, m.bin,
		append([]string{"lab", "exec", "--dir", m.lab(), fmt.Sprintf("n%d", node), "--"}, argv...)...)
}

// Process implements Peer.
func (m *Muster) Process(ctx context.Context, node int) (int, error) {
	nodes, err := m.status(ctx)
	if err != nil {
		return 0, err
	}
	if len(nodes) < node {
		return 0, fmt.Errorf("muster: lab status lists %d nodes, so there is no node %d", len(nodes), node)
	}
	if nodes[node-1].AgentPID <= 0 {
		return 0, fmt.Errorf("muster: agent of node %d: %w", node, ErrNoProcess)
	}
	return nodes[node-1].AgentPID, nil
}

// Helpers implements HelperLister. It returns the userspace WireGuard process: the same binary in the same network
// namespace.
func (m *Muster) Helpers(ctx context.Context, node int) ([]int, error) {
	agent, err := m.Process(ctx, node)
	if err != nil {
		return nil, err
	}
	network, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", agent))
	if err != nil {
		return nil, fmt.Errorf("muster: find network of node %d: %w", node, err)
	}
	lines, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		return nil, err
	}
	var found []int
	for _, line := range lines {
		process := filepath.Dir(line)
		args, err := os.ReadFile(line)
		if err != nil || !bytes.Contains(args, []byte("\x00vpn-device\x00")) {
			continue // exited or unrelated
		}
		if other, err := os.Readlink(filepath.Join(process, "ns/net")); err != nil || other != network {
			continue
		}
		if pid, err := strconv.Atoi(filepath.Base(process)); err == nil {
			found = append(found, pid)
		}
	}
	return found, nil
}

// Goroutines implements GoroutineCounter.
func (m *Muster) Goroutines(ctx context.Context, node int) (int, error) {
	goroutines, err := m.metric(ctx, node, "go_goroutines")
	return int(goroutines), err
}

// ControllerRuns implements ControllerRunner.
func (m *Muster) ControllerRuns(ctx context.Context, node int) (float64, error) {
	return m.metric(ctx, node, "muster_controller_runs_total")
}

// IsWorker implements ControllerRunner.
func (m *Muster) IsWorker(ctx context.Context, node int) (bool, error) {
	nodes, err := m.status(ctx)
	return slices.ContainsFunc(nodes, func(n labNode) bool { return n.Number == node && n.Role == "worker" }), err
}

// metric reads a metric without labels from the agent's status socket.
func (m *Muster) metric(ctx context.Context, node int, name string) (float64, error) {
	metrics, err := output(m.Command(ctx, node, "curl", "--silent", "--show-error", "--fail", "--max-time", "10",
		"--unix-socket", "/run/muster/muster.sock", "http://muster/metrics"))
	if err != nil {
		return 0, fmt.Errorf("muster: read metrics of node %d: %w", node, err)
	}
	value, err := parseGauge(metrics, name)
	if err != nil {
		return 0, fmt.Errorf("muster: read metrics of node %d: %w", node, err)
	}
	return value, nil
}

// Stop implements Peer.
func (m *Muster) Stop() error {
	if m.up == nil {
		return os.RemoveAll(m.dir)
	}
	stopped := m.up.Stop()
	if err := Down(m.bin, m.dir); err != nil {
		return errors.Join(stopped, err)
	}
	m.up = nil
	return stopped
}

// Down tears down the lab in dir, if any, and removes dir. If the teardown fails, dir is kept for a retry.
func Down(bin, dir string) error {
	if _, err := os.Stat(filepath.Join(dir, "lab")); err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if _, err := output(exec.CommandContext(
			ctx, bin, "lab", "down", "--dir", filepath.Join(dir, "lab"),
		)); err != nil {
			return fmt.Errorf("muster: take down the lab in %s: %w", dir, err)
		}
	}
	return os.RemoveAll(dir)
}

func (m *Muster) lab() string { return filepath.Join(m.dir, "lab") }

// labNode is the subset of a `muster lab status -o json` entry that the benchmarks use.
type labNode struct {
	Number   int // 1 for n1
	Role     string
	Address  netip.Addr // zero: none yet
	AgentPID int        // host PID; 0 if the agent is not running
}

func (m *Muster) status(ctx context.Context) ([]labNode, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	out, err := output(exec.CommandContext(ctx, m.bin, "lab", "status", "--dir", m.lab(), "-o", "json"))
	if err != nil {
		return nil, fmt.Errorf("muster: %w", err)
	}
	nodes, err := parseLabStatus(out)
	if err != nil {
		return nil, fmt.Errorf("muster: %w", err)
	}
	return nodes, nil
}

// parseLabStatus reads `muster lab status -o json` and puts the nodes in the order n1, n2, … n10.
func parseLabStatus(out []byte) ([]labNode, error) {
	var entries []struct {
		Node    string `json:"node"`
		Role    string `json:"role"`
		Address string `json:"address"`
		Agent   int    `json:"agent_pid"`
	}
	if err := json.Unmarshal(out, &entries); err != nil {
		return nil, fmt.Errorf("parse lab status: %w", err)
	}
	nodes := make([]labNode, len(entries))
	for i, entry := range entries {
		digits, _ := strings.CutPrefix(entry.Node, "n")
		number, err := strconv.Atoi(digits)
		if err != nil {
			return nil, fmt.Errorf("parse lab status: invalid node name %q, want n1, n2, …", entry.Node)
		}
		nodes[i] = labNode{Number: number, Role: entry.Role, AgentPID: entry.Agent}
		if entry.Address == "" {
			continue
		}
		address, _, _ := strings.Cut(entry.Address, "/")
		if nodes[i].Address, err = netip.ParseAddr(address); err != nil {
			return nil, fmt.Errorf("parse lab status: address of %s: %w", entry.Node, err)
		}
	}
	slices.SortFunc(nodes, func(a, b labNode) int { return cmp.Compare(a.Number, b.Number) })
	return nodes, nil
}

// parseTimeline returns the time until the slowest node had a role and an address, from the lab's timeline.json.
func parseTimeline(content []byte) (time.Duration, error) {
	var timeline struct {
		Site struct {
			Roles float64 `json:"roles"` // seconds since the first agent was started
		} `json:"site"`
	}
	if err := json.Unmarshal(content, &timeline); err != nil {
		return 0, fmt.Errorf("parse timeline: %w", err)
	}
	if timeline.Site.Roles <= 0 {
		return 0, errors.New("parse timeline: no time for the roles milestone")
	}
	return time.Duration(timeline.Site.Roles * float64(time.Second)), nil
}

// musterConfig returns the configuration for all nodes. Sites of three or more get three masters, which is the harder
// case: three voters must agree before any role is assigned.
func musterConfig(token string, nodes int) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, `#cloud-config
p2p:
  network_token: %q
  network_id: bench
  disable_dht: true
  minimum_nodes: %d
  auto:
    enable: true
`, token, nodes)
	if nodes >= 3 {
		b.WriteString("    ha:\n      enable: true\n      master_nodes: 2 # additional masters: three in total\n")
	}
	if nodes == 2 { // the lab gives a master ten times a worker's CPU weight, which would slow a stream between them
		b.WriteString("  masters: 2\n")
		b.WriteString("  witness: witness1-aaaaaaaaaaaaaaaaaaaaaaaaaa@127.0.0.1:4849 # required; no master fails here\n")
	}
	b.WriteString("k3s:\n  enabled: false\n")
	return b.Bytes()
}

// parseGauge reads one metric without labels from Prometheus's text format.
func parseGauge(metrics []byte, name string) (float64, error) {
	for line := range strings.Lines(string(metrics)) {
		fields := strings.Fields(line)
		if len(fields) >= 2 && fields[0] == name {
			value, err := strconv.ParseFloat(fields[1], 64)
			if err != nil {
				return 0, fmt.Errorf("parse metric %s: %w", name, err)
			}
			return value, nil
		}
	}
	return 0, fmt.Errorf("parse metrics: no %s", name)
}
