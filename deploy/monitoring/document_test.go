package monitoring

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/server/metrics"
)

const documentHeader = `# Metrics and alerts

<!-- Generated from node/server/metrics and deploy/monitoring/rules.yaml by "make docs". Do not edit. -->

Every node serves Prometheus metrics at ` + "`/metrics`" + ` on port %d of its mesh address.
[Monitoring](../guides/monitoring.md) shows how to scrape them, and how to install the alerts and the Grafana dashboard.

## Metrics

| Metric | Type | Labels | Description |
|---|---|---|---|
`

const metricsFooter = `
The agent also exports the standard ` + "`go_*` and `process_*`" + ` metrics. Metrics with a ` + "`peer`" + ` label have one series for
each other node, so consider dropping them on large sites. [Conditions](conditions.md) lists the values of ` + "`type`" + `.

## Alerts
`

// metricRows returns a table row for each of Muster's metrics in a scrape.
func metricRows(scraped string) (rows []string) {
	family := regexp.MustCompile(`(?m)^# HELP (muster_\w+) (.+)\n# TYPE \w+ (\w+)\n(.+)$`)
	for _, match := range family.FindAllStringSubmatch(scraped, -1) {
		name, help, kind, series := match[1], match[2], match[3], match[4]
		var labels []string
		for _, label := range findAll(`(\w+)="`, series) {
			labels = append(labels, "`"+label+"`")
		}
		rows = append(rows, fmt.Sprintf("| `%s` | %s | %s | %s |\n", name, kind, strings.Join(labels, ", "), help))
	}
	slices.Sort(rows)
	return rows
}

func TestDocument_MatchesMetricsAndAlerts(t *testing.T) {
	var doc strings.Builder
	fmt.Fprintf(&doc, documentHeader, metrics.Port)
	doc.WriteString(strings.Join(metricRows(scrape()), "") + metricsFooter)
	for _, r := range readAlerts(t) {
		summary := strings.ReplaceAll(r.Annotations["summary"], "{{ or $labels.node $labels.instance }}", "*NODE*")
		runbook := strings.NewReplacer(docsURL+"reference/", "", docsURL, "../").Replace(r.Annotations["runbook_url"])
		fmt.Fprintf(&doc, "\n### %s\n\n%s\n\nSeverity: %s. Fires after %s. [Runbook](%s).\n\n```promql\n%s\n```\n",
			r.Alert, summary, r.Labels["severity"], cmp.Or(r.For, "0m"), runbook, r.Expr)
	}
	const path = "../../docs/reference/metrics.md"
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(doc.String()), 0o644))
	}
	require.Equal(t, doc.String(), readFile(t, path), "run make docs")
}
