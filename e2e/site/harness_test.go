package site

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"go.yaml.in/yaml/v3"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/p2p/token"
)

// These are upper bounds. An idle host needs about a tenth of them.
const (
	// formTimeout bounds the assignment of roles and addresses.
	formTimeout = 2 * time.Minute
	// readyTimeout bounds the time until a few nodes that start together are Ready.
	readyTimeout = 6 * time.Minute
	// shortTimeout bounds operations that do not involve K3s.
	shortTimeout = 90 * time.Second
	// natTimeout bounds path discovery behind NAT, which takes repeated attempts.
	natTimeout = 2 * time.Minute
	// replaceTimeout bounds a master replacement: replace_after, a wipe and a server join.
	replaceTimeout = 6 * time.Minute
	// minRealK3sTimeout is the least that any wait gets with a real K3s, which unpacks itself, imports its images at
	// every start, and installs its add-ons while a scenario goes on.
	minRealK3sTimeout = 4 * time.Minute
)

// pollInterval is the minimum pause between polls. Polls that start processes slow the nodes down, so the pause is at
// least pollBackoffFactor times the poll's duration.
const (
	pollInterval      = 300 * time.Millisecond
	pollBackoffFactor = 4
)

// cloudConfig is a node's configuration. Zero values omit their keys.
type cloudConfig struct {
	Token          string
	NetworkID      string
	Role           string
	MinimumNodes   int
	Masters        int // in addition to the first; more than 0 means HA
	DNS            bool
	Join           string
	JoinOnly       bool
	PrivateAPI     bool
	VPN            map[string]any
	K3s            map[string]any // keys other than enabled
	NoK3s          bool
	Hostname       string
	KubeVIP        map[string]any
	Bootstrap      []string
	LAN            string
	ReplaceAfter   time.Duration
	NoDynamicRoles bool // dynamic_roles: false
	ExternalDB     string
	Relays         []string
	Witness        string
	Soak           time.Duration // default: 1s, or 5s with K3s
	MaxUnavailable int
	Extra          map[string]any // top-level blocks other than p2p and k3s
}

// newConfig returns a configuration with only a new token.
func newConfig(t testing.TB) cloudConfig {
	t.Helper()
	generated, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return cloudConfig{Token: generated.Encode()}
}

func (c cloudConfig) yaml(t testing.TB) []byte {
	t.Helper()
	p2p := map[string]any{"network_token": c.Token, "disable_dht": true}
	set := func(m map[string]any, key string, value any, present bool) {
		if present {
			m[key] = value
		}
	}
	set(p2p, "network_id", c.NetworkID, c.NetworkID != "")
	set(p2p, "role", c.Role, c.Role != "")
	set(p2p, "minimum_nodes", c.MinimumNodes, c.MinimumNodes != 0)
	ha := map[string]any{"enable": true, "master_nodes": c.Masters}
	set(ha, "external_db", c.ExternalDB, c.ExternalDB != "")
	set(p2p, "auto", map[string]any{"ha": ha}, c.Masters > 0)
	set(p2p, "dns", true, c.DNS)
	set(p2p, "replace_after", c.ReplaceAfter.String(), c.ReplaceAfter != 0)
	set(p2p, "dynamic_roles", false, c.NoDynamicRoles)
	set(p2p, "relays", c.Relays, len(c.Relays) > 0)
	set(p2p, "witness", c.Witness, c.Witness != "")
	set(p2p, "join", c.Join, c.Join != "")
	set(p2p, "private_api", true, c.PrivateAPI)
	set(p2p, "join_only", true, c.JoinOnly)
	set(p2p, "bootstrap", c.Bootstrap, c.Bootstrap != nil)
	set(p2p, "lan", c.LAN, c.LAN != "")
	set(p2p, "vpn", c.VPN, c.VPN != nil)
	k3s := map[string]any{"enabled": !c.NoK3s}
	maps.Copy(k3s, c.K3s)
	file := map[string]any{"p2p": p2p, "k3s": k3s}
	set(file, "hostname", c.Hostname, c.Hostname != "")
	set(file, "kubevip", c.KubeVIP, c.KubeVIP != nil)
	soak := 5 * time.Second
	if c.NoK3s {
		soak = time.Second
	}
	file["upgrade.soak"] = cmp.Or(c.Soak, soak).String()
	set(file, "upgrade.max_unavailable", c.MaxUnavailable, c.MaxUnavailable != 0)
	maps.Copy(file, c.Extra)
	out, err := yaml.Marshal(file)
	require.NoError(t, err)
	return append([]byte("#cloud-config\n"), out...)
}

// testSite is a lab with test helpers. Its methods fail the test, so call them on the test's goroutine.
type testSite struct {
	*lab.Lab
	t testing.TB
	// lastErr is the result of the latest poll.
	lastErr error
	// hasRealPods is set by withRealPods.
	hasRealPods bool
	// releaseCPU releases the site's CPU reservation before the test ends.
	releaseCPU func()
	// podsDeployed is set once waitPodConnectivity has deployed its pods.
	podsDeployed bool
}

// siteOptions are the settings of a test's site that are not in its cloud-config.
type siteOptions struct {
	lab.Options
	hasRealPods bool
	// For the scheduler.
	k3sServers  int
	extraCost   int
	hasPriority bool
}

type siteOption func(*siteOptions)

// startSite waits until the scheduler admits the site, and then starts nodes with the same configuration, without
// waiting for them. On failure, each node's `muster why` is logged last, so that it survives log truncation in CI.
func startSite(t testing.TB, nodes int, config cloudConfig, change ...siteOption) *testSite {
	t.Helper()
	opts := siteOptions{Options: lab.Options{Nodes: nodes, Config: config.yaml(t), Binary: binaries.muster, K3s: binaries.k3s}}
	if !config.NoK3s {
		opts.k3sServers = min(nodes, 1+config.Masters)
	}
	for _, fn := range change {
		fn(&opts)
	}
	if !opts.hasRealPods {
		opts.Env = append(opts.Env, "K3SLAB_HOLLOW=1")
	}
	s := &testSite{t: t, hasRealPods: opts.hasRealPods, releaseCPU: reserveCPU(t, &opts)}
	var why string
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("last wait: %v\n%s", s.lastErr, why)
		}
	})
	s.Lab = lab.NewForTest(t.Context(), t, opts.Options)
	s.teardownOnExit()
	t.Cleanup(func() {
		if t.Failed() {
			why = s.collectWhy()
		}
	})
	return s
}

// teardownOnExit tears the lab down if the test is killed or times out, which would otherwise leave a whole site
// running.
func (s *testSite) teardownOnExit() {
	s.t.Helper()
	guard := exec.Command("sh", "-c", `read -r _ || exec "$0" lab down --dir "$1"`, binaries.muster, s.Dir())
	guard.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, err := guard.StdinPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, guard.Start())
	s.t.Cleanup(func() {
		_, err := fmt.Fprintln(in, "done")
		require.NoError(s.t, errors.Join(err, guard.Wait()))
	})
}

// withNodeConfig overrides one node's configuration.
func withNodeConfig(t testing.TB, name string, c cloudConfig) siteOption {
	t.Helper()
	raw := c.yaml(t)
	return func(o *siteOptions) {
		if o.NodeConfig == nil {
			o.NodeConfig = map[string][]byte{}
		}
		o.NodeConfig[name] = raw
	}
}

// buildImage builds an image for [withImage] and `muster os upgrade`, and returns its reference. files maps
// additional paths to contents; usr/bin/muster and usr/bin/k3s replace the binaries of nodes that run the image.
func buildImage(t testing.TB, version string, files map[string]string) (ref string) {
	t.Helper()
	// All images of a test share a directory, so that nodes also see those built later.
	all := filepath.Join(sharedDir, "images", t.Name())
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(all)) })
	dir := filepath.Join(all, version)
	features, err := binaryFeatures()
	require.NoError(t, err)
	content := map[string]string{"usr/lib/muster/features": string(features)}
	maps.Copy(content, files)
	require.NoError(t, lab.WriteImage(dir, version, content))
	return "dir:" + dir
}

// binaryFeatures returns the output of `muster internal features`.
var binaryFeatures = sync.OnceValues(func() ([]byte, error) {
	return exec.Command(binaries.muster, "internal", "features").Output()
})

// crashingAgent returns an agent binary that starts and then exits. It is the image's placeholder binary with one byte
// appended, because nodes run the lab's binary if their image has the unmodified placeholder.
func crashingAgent(t testing.TB) string {
	t.Helper()
	binary, err := os.ReadFile(strings.TrimPrefix(buildImage(t, "ends", nil), "dir:") + "/usr/bin/muster")
	require.NoError(t, err)
	return string(binary) + "\n"
}

// withImage boots the nodes from slots with that image. They can be upgraded to any other image of the test.
func withImage(ref string) siteOption {
	all := filepath.Dir(strings.TrimPrefix(ref, "dir:"))
	return func(o *siteOptions) {
		o.Image = ref
		if o.Binds == nil {
			o.Binds = map[string]string{}
		}
		o.Binds[all] = all
	}
}

func withoutK3sBinary(o *siteOptions) { o.K3s = "" }

// helmBinary returns the path of HELM_BIN, or of a Helm that is built from source. The first build takes minutes.
func helmBinary(t testing.TB) string {
	t.Helper()
	path := os.Getenv("HELM_BIN")
	if path == "" {
		path = runBuildScript(t, "../helm/build")
	}
	path, err := filepath.Abs(path)
	require.NoError(t, err)
	return path
}

// withHelm installs [helmBinary] in the nodes.
func withHelm(t testing.TB) siteOption {
	t.Helper()
	path := helmBinary(t)
	return func(o *siteOptions) { o.Helm = path }
}

// withRealPods makes the fake K3s run containerd, flannel, kube-proxy and CoreDNS. By default it simulates pods, because
// real ones cause much of the load. A real K3s always runs real pods.
func withRealPods(o *siteOptions) { o.hasRealPods = true }

func withSequentialStart(o *siteOptions) { o.Sequential = true }

func withBridge(name string) siteOption {
	return func(o *siteOptions) { o.Bridge = name }
}

// collectWhy returns every node's status and `muster why` output.
func (s *testSite) collectWhy() string {
	// The test's context is already cancelled.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	rows, err := s.Status(ctx)
	if err != nil {
		return fmt.Sprintf("status: %v", err)
	}
	var all strings.Builder
	for _, row := range rows {
		why, err := s.Why(ctx, row.Name)
		fmt.Fprintf(&all, "%s %s %q %s ready=%v (err %v)\n%s\n", row.Name, row.Phase, row.Role, row.Address,
			row.Ready, err, why)
	}
	return all.String()
}

// eventually waits until check returns nil. On timeout it fails the test with the last error.
func eventually(t testing.TB, timeout time.Duration, desc string, check func() error) {
	t.Helper()
	if !binaries.isFake {
		timeout = max(timeout, minRealK3sTimeout)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	for {
		start := time.Now()
		err := check()
		if err == nil {
			return
		}
		select {
		case <-time.After(max(pollInterval, pollBackoffFactor*time.Since(start))):
		case <-ctx.Done():
			require.FailNow(t, "not within "+timeout.String()+": "+desc, "%v", err)
		}
	}
}

func (s *testSite) eventually(timeout time.Duration, desc string, check func() error) {
	s.t.Helper()
	eventually(s.t, timeout, desc, func() error {
		s.lastErr = check()
		return s.lastErr
	})
}

// run runs a command in a node, requires it to succeed, and returns its standard output.
func (s *testSite) run(name string, args ...string) string {
	s.t.Helper()
	out, err := s.Exec(s.t.Context(), name, args...)
	require.NoError(s.t, err)
	return out
}

// waitOutput reruns a command in a node until its output contains text. Failures are retried, because a starting agent
// does not respond yet.
func (s *testSite) waitOutput(timeout time.Duration, text, name string, args ...string) {
	s.t.Helper()
	s.eventually(timeout, fmt.Sprintf("%q in %s says %q", args, name, text), func() error {
		out, err := s.Exec(s.t.Context(), name, args...)
		if err == nil && !strings.Contains(out, text) {
			return errors.New(out)
		}
		return err
	})
}

// requireExit runs a command in a node, requires this exit code, and returns its combined output.
func (s *testSite) requireExit(code int, name string, args ...string) string {
	s.t.Helper()
	var out bytes.Buffer
	err := s.Run(s.t.Context(), name, lab.Command{Args: args, Stdout: &out, Stderr: &out})
	var exit *lab.ExitError
	require.ErrorAs(s.t, err, &exit, "%q in %s", args, name)
	require.Equal(s.t, code, exit.Code, "exit code of %q in %s: %s", args, name, out.String())
	return out.String()
}

// status returns the status that a node's agent reports.
func (s *testSite) status(name string) (api.Status, error) {
	return lab.Call(s.t.Context(), s.Lab, name, api.GetStatus, nil)
}

// decision is one row of `muster site ledger -o json`.
type decision struct {
	Key   string          `json:"key"`
	Value json.RawMessage `json:"value"`
	Index uint64          `json:"index"`
}

// ledger returns a node's ledger entries under a prefix.
func (s *testSite) ledger(name, prefix string) (rows []decision, err error) {
	return lab.Call(s.t.Context(), s.Lab, name, api.Endpoint[string, []decision](api.GetLedger), prefix)
}

// tiebreaker returns a node's copy of the ledger's tiebreaker record as JSON, or "" if there is none.
func (s *testSite) tiebreaker(name string) string {
	s.t.Helper()
	rows, err := s.ledger(name, "tiebreaker")
	require.NoError(s.t, err)
	if len(rows) == 0 {
		return ""
	}
	return string(rows[0].Value)
}

// runJSON runs a command in a node and decodes its output. To poll an agent, use [lab.Call] instead.
func (s *testSite) runJSON(name string, v any, args ...string) error {
	out, err := s.Exec(s.t.Context(), name, args...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), v)
}

// rows returns every node's status, by name.
func (s *testSite) rows() map[string]lab.NodeStatus {
	s.t.Helper()
	list, err := s.Status(s.t.Context())
	require.NoError(s.t, err)
	rows := map[string]lab.NodeStatus{}
	for _, row := range list {
		rows[row.Name] = row
	}
	return rows
}

// assignment is a node's persistent identity, role and address.
type assignment struct {
	ID, Hostname, Role, Address string
}

// assignments returns every node's self-reported assignment.
func (s *testSite) assignments() map[string]assignment {
	s.t.Helper()
	all := map[string]assignment{}
	for name, row := range s.rows() {
		all[name] = assignment{row.ID, row.Hostname, string(row.Role), row.Address}
	}
	return all
}

// byRole returns the node names by role.
func (s *testSite) byRole() map[string][]string {
	s.t.Helper()
	roles := map[string][]string{}
	for name, row := range s.rows() {
		roles[string(row.Role)] = append(roles[string(row.Role)], name)
	}
	for _, names := range roles {
		slices.Sort(names)
	}
	return roles
}

// names returns all nodes of the lab, including powered-off ones.
func (s *testSite) names() []string {
	s.t.Helper()
	names, err := s.Nodes()
	require.NoError(s.t, err)
	return names
}

// others returns all nodes except the given ones.
func (s *testSite) others(excluded ...string) []string {
	s.t.Helper()
	return slices.DeleteFunc(s.names(), func(name string) bool { return slices.Contains(excluded, name) })
}

// masters returns the sorted names of all masters.
func (s *testSite) masters() []string {
	s.t.Helper()
	var names []string
	for role, held := range s.byRole() {
		if strings.HasPrefix(role, "master") {
			names = append(names, held...)
		}
	}
	slices.Sort(names)
	return names
}

// waitReady waits until the given nodes, or all by default, report that they are ready.
func (s *testSite) waitReady(timeout time.Duration, names ...string) {
	s.t.Helper()
	s.waitRows(timeout, "ready", func(row lab.NodeStatus) bool { return row.Ready }, names...)
}

func (s *testSite) waitRows(timeout time.Duration, desc string, ok func(lab.NodeStatus) bool, names ...string) {
	s.t.Helper()
	s.eventually(timeout, desc, func() error {
		list, err := s.Status(s.t.Context())
		if err != nil {
			return err
		}
		var pending []string
		for _, row := range list {
			if (len(names) == 0 || slices.Contains(names, row.Name)) && !ok(row) {
				pending = append(pending, fmt.Sprintf("%s (%s %q %s) %s",
					row.Name, row.Phase, row.Role, row.Address, row.Reason))
			}
		}
		if len(pending) > 0 {
			return fmt.Errorf("not yet: %s", strings.Join(pending, "; "))
		}
		return nil
	})
}

// waitWhy waits until a node's `muster why` output contains every part, and returns it.
func (s *testSite) waitWhy(timeout time.Duration, name string, parts ...string) string {
	s.t.Helper()
	var why string
	s.eventually(timeout, fmt.Sprintf("why in %s names %q", name, parts), func() error {
		status, err := s.status(name)
		if err != nil {
			return err
		}
		var out strings.Builder
		require.NoError(s.t, api.WriteWhy(&out, status))
		why = out.String()
		for _, part := range parts {
			if !strings.Contains(why, part) {
				return fmt.Errorf("%q is not in:\n%s", part, why)
			}
		}
		return nil
	})
	return why
}

// kubeNode is the subset of a Kubernetes Node that the tests read.
type kubeNode struct {
	Name       string
	Ready      bool
	InternalIP string
	Labels     map[string]string
}

// kubectl runs kubectl as cluster admin and returns its output. An error includes its standard error.
func (s *testSite) kubectl(args ...string) (string, error) {
	var out, errOut bytes.Buffer
	if err := s.Kubectl(s.t.Context(), lab.Command{Args: args, Stdout: &out, Stderr: &errOut}); err != nil {
		return "", fmt.Errorf("%w: %s", err, errOut.String())
	}
	return out.String(), nil
}

// waitNodeDeleted waits until Kubernetes has no Node of that name.
func (s *testSite) waitNodeDeleted(hostname string) {
	s.t.Helper()
	s.eventually(readyTimeout, "Kubernetes has forgotten "+hostname, func() error {
		nodes, err := s.kubeNodes()
		if _, present := nodes[hostname]; err == nil && present {
			err = errors.New("its Node is there")
		}
		return err
	})
}

// kubeNodes returns the Kubernetes Nodes by name.
func (s *testSite) kubeNodes() (map[string]kubeNode, error) {
	var list corev1.NodeList
	if err := s.kubeGet("/api/v1/nodes", &list); err != nil {
		return nil, err
	}
	nodes := map[string]kubeNode{}
	for _, item := range list.Items {
		n := kubeNode{Name: item.Name, Labels: item.Labels}
		for _, a := range item.Status.Addresses {
			if a.Type == corev1.NodeInternalIP && n.InternalIP == "" {
				n.InternalIP = a.Address
			}
		}
		n.Ready = slices.ContainsFunc(item.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
		})
		nodes[n.Name] = n
	}
	return nodes, nil
}

// waitKubeReady waits until Kubernetes has exactly the nodes of the lab, by
// hostname, all Ready, and returns them.
func (s *testSite) waitKubeReady(timeout time.Duration) map[string]kubeNode {
	s.t.Helper()
	var nodes map[string]kubeNode
	s.eventually(timeout, "all nodes Ready in Kubernetes", func() error {
		var err error
		if nodes, err = s.kubeNodes(); err != nil {
			return err
		}
		want := map[string]bool{}
		for _, row := range s.rows() {
			want[row.Hostname] = true
		}
		if len(nodes) != len(want) {
			return fmt.Errorf("Kubernetes lists %d nodes, want %d: %v", len(nodes), len(want), nodes)
		}
		for name := range want {
			if !nodes[name].Ready {
				return fmt.Errorf("%s is not Ready: %+v", name, nodes[name])
			}
		}
		return nil
	})
	return nodes
}

// k3sConfig returns the K3s configuration that Muster wrote on a node.
func (s *testSite) k3sConfig(name string) map[string]any {
	s.t.Helper()
	raw, err := os.ReadFile(filepath.Join(s.NodeDir(name), "etc-rancher", "k3s", "config.yaml.d", "50-muster.yaml"))
	require.NoError(s.t, err)
	var config map[string]any
	require.NoError(s.t, yaml.Unmarshal(raw, &config))
	return config
}

// agentLog returns the log of a node's agent.
func (s *testSite) agentLog(name string) string {
	s.t.Helper()
	var out bytes.Buffer
	if err := s.Logs(s.t.Context(), name, &out, false); err != nil && !errors.Is(err, os.ErrNotExist) {
		require.NoError(s.t, err)
	}
	return out.String()
}

// requireNoLeak asserts that text contains no usable fragment of a secret. It avoids testify's NotContains, which would
// print both.
func requireNoLeak(t testing.TB, secrets map[string]string, where, text string) {
	t.Helper()
	const piece = 16 // characters
	for name, secret := range secrets {
		// Skip the prefix, which identifies the format and is not secret.
		for start := len(secret) / 4; start+piece <= len(secret); start += piece {
			if strings.Contains(text, secret[start:start+piece]) {
				require.FailNow(t, "a secret leaked", "%s holds characters %d to %d of the %s", where, start,
					start+piece, name)
			}
		}
	}
}

var pingReply = regexp.MustCompile(`^\[([0-9.]+)\] [0-9]+ bytes from`)

// startPing starts a ping and waits for its first reply. last stops it and returns the time of the last reply.
func (s *testSite) startPing(from, address string, flags ...string) (last func() time.Time) {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	s.t.Cleanup(cancel)
	reader, writer := io.Pipe()
	go func() {
		_ = s.Run(ctx, from, lab.Command{Args: append([]string{"ping", "-D", "-n", "-i", "0.05", address}, flags...), Stdout: writer})
		_ = writer.Close() // never fails
	}()
	var at time.Time
	first, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for lines := bufio.NewScanner(reader); lines.Scan(); {
			m := pingReply.FindStringSubmatch(lines.Text())
			if m == nil {
				continue
			}
			if at.IsZero() {
				close(first)
			}
			seconds, _ := strconv.ParseFloat(m[1], 64) // ping prints valid timestamps
			at = time.UnixMicro(int64(seconds * 1e6))
		}
	}()
	select {
	case <-first:
	case <-time.After(shortTimeout):
		require.FailNow(s.t, "no answer at all")
	}
	return func() time.Time {
		cancel()
		<-done
		return at
	}
}

// requireOneSite asserts that all nodes are in one site, with unique addresses and hostnames.
func (s *testSite) requireOneSite(nodes int) {
	s.t.Helper()
	assignments := s.assignments()
	require.Len(s.t, assignments, nodes)
	sites, addresses, names := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for name, node := range assignments {
		status, err := s.status(name)
		require.NoError(s.t, err)
		sites[status.Site], addresses[node.Address], names[node.Hostname] = true, true, true
	}
	require.Len(s.t, sites, 1)
	require.NotContains(s.t, sites, "")
	require.Len(s.t, names, nodes)
	for i := range nodes {
		require.Contains(s.t, addresses, fmt.Sprintf("10.187.0.%d", i+1))
	}
}

// waitFormed waits until all masters have been Ready at the same time.
func (s *testSite) waitFormed(timeout time.Duration, via string) {
	s.t.Helper()
	s.eventually(timeout, "the control plane has formed", func() error {
		rows, err := s.ledger(via, "epoch")
		if err != nil {
			return err
		}
		var epoch struct{ Formed bool }
		if len(rows) != 1 || json.Unmarshal(rows[0].Value, &epoch) != nil || !epoch.Formed {
			return errors.New("not yet")
		}
		return nil
	})
}

// paths returns the paths from a node to all others, by name.
func (s *testSite) paths(from string) map[string]string {
	s.t.Helper()
	byID := map[string]string{}
	for name, row := range s.rows() {
		byID[row.ID] = name
	}
	all := map[string]string{}
	rows, err := s.ListNodes(s.t.Context(), from)
	require.NoError(s.t, err)
	for _, row := range rows {
		if name := byID[row.ID]; name != from {
			all[name] = string(row.Path)
		}
	}
	return all
}

func (s *testSite) waitPath(from, to, want string) {
	s.t.Helper()
	s.eventually(natTimeout, fmt.Sprintf("the path from %s to %s is %s", from, to, want), func() error {
		if got := s.paths(from)[to]; got != want {
			return fmt.Errorf("it is %q", got)
		}
		return nil
	})
}

func (s *testSite) waitPaths(from, to, want string) {
	s.t.Helper()
	s.waitPath(from, to, want)
	s.waitPath(to, from, want)
}

// portBytes returns the traffic on a node's switch port, in both directions.
func (s *testSite) portBytes(name string) (total int) {
	s.t.Helper()
	s.onPort(name, func(port netlink.Link) error {
		stats := port.Attrs().Statistics
		total = int(stats.RxBytes + stats.TxBytes)
		return nil
	})
	return total
}

// onPort calls fn with a node's port, in the switch's network namespace.
func (s *testSite) onPort(name string, fn func(port netlink.Link) error) {
	s.t.Helper()
	ns, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	require.NoError(s.t, lab.InNetNS(ns, func() error {
		links, err := netlink.LinkList()
		if err != nil {
			return err
		}
		i := slices.IndexFunc(links, func(l netlink.Link) bool { return strings.HasSuffix(l.Attrs().Name, "-"+name) })
		if i < 0 {
			return fmt.Errorf("%s has no port", name)
		}
		return fn(links[i])
	}))
}
