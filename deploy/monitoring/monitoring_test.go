// Package monitoring holds the Prometheus and Grafana configuration for Muster (docs/guides/monitoring.md). Its tests check
// that the agent serves every metric that they query.
package monitoring

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/internal/testcache"
	"github.com/muster-edge/muster/node/server/metrics"
	"github.com/muster-edge/muster/roles/rollout"
)

var update = flag.Bool("update", false, "rewrite kubernetes.yaml and docs/reference/metrics.md")

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

// scrape returns the metrics of an agent that has a value for every metric.
func scrape() string {
	sample := metrics.Sample{
		Status:  api.Status{ID: "a", Site: "5a17e", Slot: "active", Conditions: condition.List{{Code: condition.DiskFull}}.RootCauses(nil)},
		Rollout: rollout.PhaseDone, Refused: map[string]uint64{"auth_failed": 1}, Gossip: map[string]int{"alive": 1},
		Application:          rollout.ApplicationState{Mode: rollout.ModeInstalled},
		HasFailedApplication: true, Peers: []metrics.Peer{{ID: "b", Path: api.PathDirect}},
	}
	sample.Health = apitest.Health()
	sample.Health.LastBackup = time.Unix(2e9, 0)
	resp := httptest.NewRecorder()
	handler := metrics.Handler(func() metrics.Sample { return sample })
	handler.ServeHTTP(resp, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	return resp.Body.String()
}

// findAll returns all matches of the pattern's only group.
func findAll(pattern, text string) (all []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, match[1])
	}
	return all
}

func TestQueries_UseOnlyServedMetrics(t *testing.T) {
	names := findAll(`(?m)^# TYPE (\S+)`, scrape())
	for _, file := range []string{"rules.yaml", "dashboard.json"} {
		queried := regexp.MustCompile(`\b(?:muster|process|go)_[a-z0-9_]+`).FindAllString(readFile(t, file), -1)
		require.NotEmpty(t, queried)
		require.Subset(t, names, queried, file)
	}

	musterMetrics := slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "muster_") })
	declared := findAll(`NewDesc\("(\w+)"`, readFile(t, "../../node/server/metrics/metrics.go"))
	require.ElementsMatch(t, declared, musterMetrics, "the sample in scrape must have a value for every metric")
	for _, file := range []string{"prometheus.yaml", "kubernetes.yaml"} {
		require.Contains(t, readFile(t, file), fmt.Sprintf("$1:%d\n", metrics.Port))
	}
	require.Contains(t, readFile(t, "vmagent/scrape.yaml"), fmt.Sprintf("{NODE_IP}:%d", metrics.Port))
}

// A query that selects on a reason would silently stop matching after an upgrade. It may still display the reason.
func TestQueries_SelectConditionsOnlyByTypeAndSeverity(t *testing.T) {
	queries := readFile(t, "rules.yaml") + readFile(t, "dashboard.json") + readFile(t, "fleet-dashboard.json")
	selectors := findAll(`muster_(?:site_)?condition\{([^}]*)\}`, queries)
	require.NotEmpty(t, selectors)
	for _, selector := range selectors {
		labels := findAll(`(\w+)\s*(?:=|!=|!~)`, selector)
		require.Subset(t, []string{"type", "severity", "instance", "site"}, labels, selector)
		for _, alternatives := range findAll(`type\s*[=!~]+\s*\\?["']([^"'\\]*)`, selector) {
			for name := range strings.SplitSeq(alternatives, "|") {
				require.Contains(t, condition.Types(), condition.Type(name), selector)
			}
		}
	}
}

// alert is a rule in rules.yaml.
type alert struct {
	Alert, Expr, For    string
	Labels, Annotations map[string]string
}

func readAlerts(t *testing.T) (all []alert) {
	t.Helper()
	var rules struct{ Groups []struct{ Rules []alert } }
	require.NoError(t, yaml.Unmarshal([]byte(readFile(t, "rules.yaml")), &rules))
	for _, group := range rules.Groups {
		all = append(all, group.Rules...)
	}
	return all
}

// docsURL is the address of the docs directory.
const docsURL = "https://github.com/muster-edge/muster/blob/main/docs/"

func TestAlerts_HaveSeverityAndRunbook(t *testing.T) {
	runbooks := []string{docsURL + "guides/monitoring.md", docsURL + "guides/troubleshooting.md"}
	for _, conditionType := range condition.Types() {
		runbooks = append(runbooks, conditionType.URL())
	}
	for _, r := range readAlerts(t) {
		require.Regexp(t, `^Muster([A-Z][a-z]+)+$`, r.Alert)
		require.Contains(t, []string{"critical", "warning", "info"}, r.Labels["severity"], r.Alert)
		annotations := slices.Sorted(maps.Keys(r.Annotations))
		require.Equal(t, []string{"description", "runbook_url", "summary"}, annotations, r.Alert)
		require.True(t, slices.Contains(runbooks, r.Annotations["runbook_url"]), "%s has an unknown runbook", r.Alert)
	}
}

func TestAlertRules_PassPromtoolTests(t *testing.T) {
	systemtest.Needs(t, "promtool")
	// Debian's Prometheus is built without Kubernetes support, and cannot parse the service discovery section.
	config := strings.Replace(readFile(t, "prometheus.yaml"), "kubernetes_sd_configs:\n      - role: node\n", "static_configs: []\n", 1)
	file := filepath.Join(t.TempDir(), "prometheus.yaml")
	require.NoError(t, os.WriteFile(file, []byte(strings.Replace(config, "rule_files: [rules.yaml]\n", "", 1)), 0o644))
	testcache.DependOn(t, "rules.yaml", "rules_test.yaml")
	for _, args := range []string{"check config " + file, "check rules rules.yaml", "test rules rules_test.yaml"} {
		out, err := exec.CommandContext(t.Context(), "promtool", strings.Fields(args)...).CombinedOutput()
		require.NoError(t, err, "promtool %s (hack/prepare installs it): %s", args, out)
	}
}

// kubernetes.yaml starts with the scrape configuration. The rest is generated from the other files in this directory.
func TestKubernetesManifest_MatchesRulesAndDashboard(t *testing.T) {
	text := readFile(t, "kubernetes.yaml")
	scrapeConfig, _, _ := strings.Cut(text, "---\n")
	_, rules, _ := strings.Cut(readFile(t, "rules.yaml"), "groups:\n")
	var dashboard bytes.Buffer
	require.NoError(t, json.Compact(&dashboard, []byte(readFile(t, "dashboard.json"))))
	want := scrapeConfig + `---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: muster
  labels: {release: kube-prometheus-stack}
spec:
  groups:
` + indent(rules, "  ") + `---
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster-dashboard
  labels: {grafana_dashboard: "1"}
data:
  muster.json: |
    ` + dashboard.String() + "\n"
	if *update {
		require.NoError(t, os.WriteFile("kubernetes.yaml", []byte(want), 0o644))
		text = want
	}
	require.Equal(t, want, text, "regenerate with -update")

	objects := yaml.NewDecoder(strings.NewReader(text))
	var last struct{ Data map[string]string }
	for range 3 {
		require.NoError(t, objects.Decode(&last))
	}
	require.JSONEq(t, readFile(t, "dashboard.json"), last.Data["muster.json"])
}

func indent(text, by string) string {
	var out strings.Builder
	for line := range strings.Lines(text) {
		if line != "\n" {
			out.WriteString(by)
		}
		out.WriteString(line)
	}
	return out.String()
}
