package fleet

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/connlimit"
)

// ServeMetrics runs the monitor, and serves its metrics at /metrics until ctx is done.
func (m *Monitor) ServeMetrics(ctx context.Context, listener net.Listener) error {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", MetricsHandler(m.Rows))
	server := connlimit.NewHTTPServer(mux, nil)
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() {
		m.Run(ctx)
		_ = server.Close() // Prometheus retries
	})
	if err := server.Serve(listener); ctx.Err() == nil {
		return fmt.Errorf("serve metrics: %w", err)
	}
	return nil
}

// MetricsHandler serves the metrics of the rows that get returns. A scrape calls no site.
func MetricsHandler(get func() ([]Row, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		promhttp.HandlerFor(newRegistry(get()), promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
}

// newRegistry returns the metrics of the rows. docs/guides/fleet.md lists them.
func newRegistry(rows []Row, stale error) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	gauge := func(name, help string, labels ...string) *prometheus.GaugeVec {
		vec := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
		registry.MustRegister(vec)
		return vec
	}
	var (
		valid   = gauge("muster_fleet_valid", "1 while the key and all site files can be read.")
		up      = gauge("muster_site_up", "1 if the site is accepted and responded to the last call.", "site")
		state   = gauge("muster_site_state", "1 for the site's state, as in `muster fleet`.", "site", "state")
		check   = gauge("muster_site_check", "1 for the state of each check.", "site", "check", "state")
		label   = gauge("muster_site_label", "1 for each label in the site file.", "site", "label", "value")
		seen    = gauge("muster_site_seen_timestamp_seconds", "Time of the last authenticated response.", "site")
		backup  = gauge("muster_site_backup_timestamp_seconds", "Time of the application's last backup.", "site")
		nodes   = gauge("muster_site_nodes", "Number of nodes.", "site")
		ready   = gauge("muster_site_nodes_ready", "Number of nodes that are healthy in their role.", "site")
		quorum  = gauge("muster_site_quorum", "1 while the ledger has quorum.", "site")
		drift   = gauge("muster_site_drift", "Number of settings and nodes that deviate from the site.", "site")
		version = gauge("muster_site_version_nodes", "Number of nodes by version.", "site", "version")
		rollout = gauge("muster_site_rollout", "1 for the state of the rollout.", "site", "state", "target")
		app     = gauge("muster_site_application", "1 for the application's version and state.", "site", "state", "version")
		reports = gauge("muster_site_condition", "Number of the most severe conditions.",
			"site", "type", "reason", "severity")
	)
	number := map[bool]float64{true: 1}
	valid.WithLabelValues().Set(number[stale == nil])
	for _, r := range rows {
		isUp := r.IsUp() && time.Since(r.SeenAt) < 2*MaxAge // the row may be from an old cache, or no longer refreshed
		up.WithLabelValues(r.Name).Set(number[isUp])
		state.WithLabelValues(r.Name, string(r.State)).Set(1)
		for key, value := range r.Labels {
			label.WithLabelValues(r.Name, key, value).Set(1)
		}
		if !r.SeenAt.IsZero() {
			seen.WithLabelValues(r.Name).Set(float64(r.SeenAt.Unix()))
		}
		if at := r.Summary.Health.LastBackup; !at.IsZero() {
			backup.WithLabelValues(r.Name).Set(float64(at.Unix()))
		}
		if !isUp { // old values would hide the outage
			continue
		}
		s := r.Summary
		nodes.WithLabelValues(r.Name).Set(float64(s.Nodes))
		ready.WithLabelValues(r.Name).Set(float64(s.Ready))
		quorum.WithLabelValues(r.Name).Set(number[s.Quorum])
		drift.WithLabelValues(r.Name).Set(float64(s.Drift))
		for _, name := range api.CheckNames {
			check.WithLabelValues(r.Name, string(name), string(s.Health.Check(name).State)).Set(1)
		}
		for name, count := range s.Versions {
			version.WithLabelValues(r.Name, name).Set(float64(count))
		}
		if s.Rollout != "" {
			rollout.WithLabelValues(r.Name, string(s.Rollout), s.Target).Set(1)
		}
		if s.Application != "" {
			app.WithLabelValues(r.Name, string(s.ApplicationState), s.Application).Set(1)
		}
		for _, c := range s.Conditions {
			reports.WithLabelValues(r.Name, string(c.Type), string(c.Code), string(c.Severity)).Inc()
		}
	}
	return registry
}
