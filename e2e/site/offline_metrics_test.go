package site

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	vmagentChart = "../../deploy/monitoring/vmagent"
	vmagentImage = "victoriametrics/vmagent:v1.112.0" // Debian 13 has the same version
)

// counterPod forwards scrapes to the test's scrapeCounter, at the address in the argument.
const counterPod = `apiVersion: apps/v1
kind: DaemonSet
metadata: {name: counter}
spec:
  selector: {matchLabels: {app: counter}}
  template:
    metadata: {labels: {app: counter}, annotations: {prometheus.io/port: "8080"}}
    spec:
      containers:
        - name: proxy
          image: ` + vmagentImage + `
          command: [busybox, nc, -ll, -p, "8080", -e, busybox, nc, "%s", "9100"]
`

// scrapeCounter answers each scrape with the next number, so that a test knows which samples must arrive.
type scrapeCounter struct {
	mu       sync.Mutex
	last     int // the latest number that was served
	limit    int // the last number to serve
	idleRuns int // scrapes since the limit was reached
}

func (c *scrapeCounter) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w.Header().Set("Connection", "close")
	if c.last == c.limit {
		c.idleRuns++
		return
	}
	c.last++
	fmt.Fprintf(w, "scrape_number %d\n", c.last)
}

// metricsSite is one node with the vmagent chart, and VictoriaMetrics on the other side of its uplink.
type metricsSite struct {
	*testSite
	counter scrapeCounter
}

// onSwitch returns a command that runs in the switch's network namespace, which every node can reach.
func (s *testSite) onSwitch(args ...string) *exec.Cmd {
	s.t.Helper()
	ns, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	return exec.Command("nsenter", append([]string{"--net=" + ns}, args...)...)
}

// serveOnSwitch runs a server in the switch's network namespace until the test ends.
func (s *testSite) serveOnSwitch(args ...string) {
	s.t.Helper()
	server := s.onSwitch(args...)
	server.Stderr = s.t.Output()
	require.NoError(s.t, server.Start())
	s.t.Cleanup(func() { _, _ = server.Process.Kill(), server.Wait() })
}

func startMetricsSite(t *testing.T) *metricsSite {
	debian := runBuildScript(t, "../fixtures/debian-image", "vmagent", "victoria-metrics", "busybox")
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(dir, "vmagent"), os.DirFS(vmagentChart)))
	config := newConfig(t)
	config.MinimumNodes = 1
	s := &metricsSite{testSite: startSite(t, 1, config, withRealPods, withHelm(t), withDir(dir))}
	address, err := s.SwitchAddr()
	require.NoError(t, err)
	listener, err := s.ListenSwitch(t.Context(), ":9100")
	require.NoError(t, err)
	target := &httptest.Server{Listener: listener, Config: &http.Server{Handler: &s.counter}}
	target.Start()
	t.Cleanup(target.Close)
	s.serveOnSwitch(debian+"/root/usr/bin/victoria-metrics", "-storageDataPath", t.TempDir(), "-loggerLevel=ERROR",
		"-httpAuth.username=shop", "-httpAuth.password=secret")

	bundle := packBundle(t, dir, "v1", map[string]string{
		"counter/pod.yaml": fmt.Sprintf(counterPod, address),
		"bundle.yaml": fmt.Sprintf(`version: v1
charts:
  - {name: vmagent, namespace: monitoring, chart: ./vmagent, placeholder_values: vmagent/placeholders.yaml}
  - {name: counter, namespace: shop, manifests: counter}
images: [{name: %q, from: "ocifile:%s/image.tar"}]
`, vmagentImage, debian),
	})
	config.K3s = map[string]any{"pod_security": "baseline"}
	config.Extra = map[string]any{"applications.values.vmagent": map[string]string{
		"url":  fmt.Sprintf("http://%s:8428/api/v1/write", address),
		"site": "shop-0042", "username": "shop", "password": "secret", "interval": "2s",
	}}
	s.waitReady(readyTimeout)
	out, err := s.applyConfig("n1", config.yaml(t))
	require.NoError(t, err, out)
	s.run("n1", "muster", "rollout", "start", "--wait", bundle)
	return s
}

// setUplink connects or disconnects the receiver.
func (s *metricsSite) setUplink(isUp bool) {
	action := "--append"
	if isUp {
		action = "--delete"
	}
	rule := "iptables " + action + " INPUT ! -i lo -p tcp --dport 8428 -j REJECT --reject-with tcp-reset"
	out, err := s.onSwitch(strings.Fields(rule)...).CombinedOutput()
	require.NoError(s.t, err, "%s", out)
}

// scrape waits until vmagent has scraped more numbers, and has begun the next scrape. It returns the last number.
func (s *metricsSite) scrape(count int) (last int) {
	c := &s.counter
	c.mu.Lock()
	c.limit, c.idleRuns = c.limit+count, 0
	last = c.limit
	c.mu.Unlock()
	s.eventually(readyTimeout, "vmagent scrapes the pod", func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.idleRuns == 0 {
			return fmt.Errorf("it has scraped %d of %d", c.last, last)
		}
		return nil
	})
	return last
}

// received returns the values of the selected series in the receiver.
func (s *metricsSite) received(selector string) []string {
	out, err := s.onSwitch("curl", "--silent", "--fail", "--user", "shop:secret",
		"127.0.0.1:8428/internal/force_flush", "127.0.0.1:8428/api/v1/export/csv",
		"--data", "format=__value__", "--data-urlencode", "match[]="+selector).Output()
	require.NoError(s.t, err)
	return strings.Fields(string(out))
}

// waitMissing waits until the receiver has the number last, and returns the earlier ones that it lacks.
func (s *metricsSite) waitMissing(last int) (missing []int) {
	s.eventually(readyTimeout, "the queue is sent", func() error {
		values := s.received(`scrape_number{site="shop-0042", namespace="shop"}`)
		missing = nil
		for n := 1; n <= last; n++ {
			if !slices.Contains(values, strconv.Itoa(n)) {
				missing = append(missing, n)
			}
		}
		if slices.Contains(missing, last) {
			return fmt.Errorf("%v are missing", missing)
		}
		return nil
	})
	return missing
}

func TestLongMetrics_SurviveOutageAndReboot(t *testing.T) {
	t.Parallel()
	s := startMetricsSite(t)
	require.Empty(t, s.waitMissing(s.scrape(3)))
	require.Contains(t, s.received(`muster_ready{site="shop-0042", job="muster", node!=""}`), "1")
	require.NotEmpty(t, s.received("vmagent_remotewrite_pending_data_bytes"))
	require.Contains(t, s.run("n1", "k3s", "kubectl", "get", "pods", "--namespace=monitoring", "-o", "yaml"),
		"-remoteWrite.maxDiskUsagePerURL=512MiB", "the queue must not fill etcd's partition")

	t.Log("the node reboots while the uplink is down")
	s.setUplink(false)
	s.scrape(5)
	before := s.run("n1", "pidof", "vmagent")
	s.run("n1", "systemctl", "reboot")
	s.eventually(readyTimeout, "vmagent has restarted", func() error {
		pid, err := s.Exec(t.Context(), "n1", "pidof", "vmagent")
		if pid == before {
			return fmt.Errorf("it still has the PID %s", pid)
		}
		return err
	})
	last := s.scrape(5)
	require.NotContains(t, s.received("scrape_number"), "4", "the uplink must be down")
	s.setUplink(true)
	require.Empty(t, s.waitMissing(last))

	t.Log("a power cut loses at most the block that vmagent is trying to send, and the newest one")
	s.setUplink(false)
	first, last := last+1, s.scrape(8)
	require.NoError(t, s.Restart(t.Context(), "n1"))
	s.setUplink(true)
	missing := s.waitMissing(s.scrape(1))
	t.Logf("of the numbers %d to %d, the power cut lost %v", first, last, missing)
	require.Subset(t, []int{first, last}, missing)
}
