// Package metrics exports a node's Prometheus metrics: to root on the agent's socket, and to the cluster on the node's
// mesh address.
//
// Values are collected at scrape time, so they cost an idle node nothing. docs/reference/metrics.md lists every metric.
// Renaming one breaks dashboards and must be recorded in docs/CHANGELOG.md.
package metrics

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

// Sample is a node's state at one moment.
type Sample struct {
	api.Status
	// PhaseSince is when the current phase began.
	PhaseSince time.Time
	// ControllerRuns counts the runs of all controllers since the agent started.
	ControllerRuns uint64
	// Rollout is the phase of the site's rollout, or "" if this node has no site.
	Rollout rollout.Phase
	// Application is the state of the site's application. HasFailedApplication is as in [rollout.State].
	Application          rollout.ApplicationState
	HasFailedApplication bool
	// Connected is the number of connected mesh peers. Refused is the number of rejected connections, by reason.
	Connected int
	Refused   map[string]uint64
	// Accepted is the number of inbound mesh connections that passed admission.
	Accepted uint64
	// Gossip is the number of nodes by gossip status. It is nil before gossip starts.
	Gossip map[string]int
	Peers  []Peer
}

// Peer is a WireGuard peer.
type Peer struct {
	ID             string
	Path           api.Path
	Received, Sent int64 // bytes
}

// Handler returns a Prometheus handler that calls sample for each scrape.
func Handler(sample func() Sample) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), collector(sample))
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: maxRequests})
}

// maxRequests limits concurrent scrapes. Each reads the whole site's state.
const maxRequests = 4

// collector implements prometheus.Collector.
type collector func() Sample

var (
	descReady        = prometheus.NewDesc("muster_ready", "1 while the node is healthy in its role.", nil, nil)
	descPhase        = prometheus.NewDesc("muster_phase", "1 for the node's current phase.", []string{"phase"}, nil)
	descPhaseSeconds = prometheus.NewDesc("muster_phase_seconds", "Time spent in the current phase, in seconds.", nil, nil)
	descMembers      = prometheus.NewDesc("muster_members", "Number of nodes by gossip status.", []string{"status"}, nil)
	descQuorum       = prometheus.NewDesc("muster_ledger_quorum", "1 while the ledger has quorum.", nil, nil)
	descIndex        = prometheus.NewDesc("muster_ledger_index", "Index of this node's last ledger entry.", nil, nil)
	descGeneration   = prometheus.NewDesc("muster_ledger_generation", "Number of ledger recoveries in this site.", nil, nil)
	descCoordinator  = prometheus.NewDesc("muster_coordinator", "1 while this node is the coordinator (Raft leader).", nil, nil)
	descCondition    = prometheus.NewDesc("muster_condition",
		"Number of conditions that the node reports, by type, reason and severity.",
		[]string{"type", "reason", "severity"}, nil)
	descBlocking = prometheus.NewDesc("muster_blocking_conditions",
		"Number of errors and pending conditions that the node reports.", nil, nil)
	descHealth = prometheus.NewDesc("muster_health",
		"1 for the verdict on the site, as in `muster why`, and 0 for the others: healthy, updating or degraded.",
		[]string{"verdict"}, nil)
	descCheck = prometheus.NewDesc("muster_check",
		"1 for the state of each of the site's checks: passing, n/a, interrupted, unknown or failing.",
		[]string{"check", "state"}, nil)
	descBackup = prometheus.NewDesc("muster_backup_timestamp_seconds",
		"Time of the application's last successful backup. Absent before the first.", nil, nil)
	descRollout = prometheus.NewDesc("muster_rollout",
		"1 for the current state of the rollout, as in `muster rollout status`.", []string{"state"}, nil)
	descApplication = prometheus.NewDesc("muster_application_info",
		"1 for the site's application. The state is installed, trial, rollback or failed. Absent without an application.",
		[]string{"state", "version"}, nil)
	descApplicationFailed = prometheus.NewDesc("muster_application_failed",
		"1 after an application has failed its health check, until another one is rolled out. The reason names the pod.",
		[]string{"version", "reason"}, nil)
	descControllerRuns = prometheus.NewDesc("muster_controller_runs_total",
		"Number of times that the agent has run a controller.", nil, nil)
	descImage = prometheus.NewDesc("muster_image_info",
		"1 for the booted OS image. Absent on a node without A/B slots.",
		[]string{"slot", "image", "version"}, nil)
	descImageGood = prometheus.NewDesc("muster_image_good", "1 once the booted image has passed its health check.", nil, nil)
	descVPNIn     = prometheus.NewDesc("muster_vpn_received_bytes_total",
		"Bytes received from a WireGuard peer.", []string{"peer"}, nil)
	descVPNOut = prometheus.NewDesc("muster_vpn_sent_bytes_total",
		"Bytes sent to a WireGuard peer.", []string{"peer"}, nil)
	descVPNPath = prometheus.NewDesc("muster_vpn_path",
		"1 for the current path to a peer: direct, relay, idle or none.", []string{"peer", "path"}, nil)
	descRefused = prometheus.NewDesc("muster_refused_connections_total",
		"Number of refused mesh connections, by reason.", []string{"reason"}, nil)
	descAccepted = prometheus.NewDesc("muster_accepted_connections_total",
		"Number of inbound mesh connections that passed admission.", nil, nil)
	descPeers = prometheus.NewDesc("muster_peers_connected",
		"Number of connected mesh peers.", nil, nil)
)

// Describe sends no descriptors, because the set of metrics depends on the node's state.
func (collector) Describe(chan<- *prometheus.Desc) {}

func (sample collector) Collect(ch chan<- prometheus.Metric) {
	emit := func(kind prometheus.ValueType, d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, kind, v, labels...)
	}
	gauge := func(d *prometheus.Desc, v float64, labels ...string) { emit(prometheus.GaugeValue, d, v, labels...) }
	s := sample()
	gauge(descReady, boolToFloat(s.Phase == api.PhaseRunning))
	gauge(descPhase, 1, string(s.Phase))
	gauge(descPhaseSeconds, time.Since(s.PhaseSince).Seconds())
	emit(prometheus.CounterValue, descControllerRuns, float64(s.ControllerRuns))
	for labels, n := range countConditions(s.Conditions) {
		gauge(descCondition, float64(n), string(labels.conditionType), string(labels.code), string(labels.severity))
	}
	gauge(descBlocking, float64(len(s.Conditions.Blocking())))
	gauge(descPeers, float64(s.Connected))
	emit(prometheus.CounterValue, descAccepted, float64(s.Accepted))
	for reason, n := range s.Refused {
		emit(prometheus.CounterValue, descRefused, float64(n), reason)
	}
	for status, n := range s.Gossip {
		gauge(descMembers, float64(n), status)
	}
	for _, p := range s.Peers {
		emit(prometheus.CounterValue, descVPNIn, float64(p.Received), p.ID)
		emit(prometheus.CounterValue, descVPNOut, float64(p.Sent), p.ID)
		gauge(descVPNPath, 1, p.ID, string(p.Path))
	}
	if s.Slot != "" {
		gauge(descImage, 1, s.Slot, s.Image, s.ImageVersion)
		gauge(descImageGood, boolToFloat(s.Verdict == api.VerdictGood))
	}
	for _, verdict := range api.SiteVerdicts {
		gauge(descHealth, boolToFloat(verdict == s.Health.Verdict()), string(verdict))
	}
	for _, c := range s.Health.Checks {
		gauge(descCheck, 1, string(c.Name), string(c.State))
	}
	if at := s.Health.LastBackup; !at.IsZero() {
		gauge(descBackup, float64(at.Unix()))
	}
	if s.Site != "" {
		gauge(descQuorum, boolToFloat(s.Quorum))
		gauge(descIndex, float64(s.Index))
		gauge(descGeneration, float64(s.Generation))
		gauge(descCoordinator, boolToFloat(s.Coordinator == s.ID))
	}
	if s.Rollout != "" {
		gauge(descRollout, 1, string(s.Rollout))
	}
	if a := s.Application; a.Mode != rollout.ModeNone {
		gauge(descApplication, 1, string(a.Mode), a.Version())
	}
	if a := s.Application; s.HasFailedApplication {
		gauge(descApplicationFailed, 1, a.Failed.Version, a.Reason.Report(nil).Message)
	}
}

// unknownCode replaces the codes that this version does not define, so that a peer cannot create label values.
const unknownCode condition.Code = "Unknown"

type conditionLabels struct {
	conditionType condition.Type
	code          condition.Code
	severity      condition.Severity
}

func countConditions(reports condition.Reports) map[conditionLabels]int {
	counts := map[conditionLabels]int{}
	for _, r := range reports {
		if r.Code != "" && !r.Code.IsDefined() {
			r.Code = unknownCode
		}
		counts[conditionLabels{r.Type, r.Code, r.Severity}]++
	}
	return counts
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
