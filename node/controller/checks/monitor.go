package checks

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

const (
	// EvaluationPeriod is the time between two evaluations while nothing changes.
	EvaluationPeriod = 10 * time.Second
	// evaluationLifetime is how long one counts. Without the next, no check is known to pass.
	evaluationLifetime = 3 * EvaluationPeriod
	// startTime is how long a node that has started, or a new coordinator, needs to gather its first evidence.
	startTime = 90 * time.Second
	// installTime is how long a node may take for its first start of K3s, before that.
	installTime = 5 * time.Minute
	// alertDelay is how long a site must be degraded before that raises an alert, and resolveTime is how long it must
	// then be healthy before the alert ends. deploy/monitoring/rules.yaml has the same.
	alertDelay  = time.Minute
	resolveTime = 2 * time.Minute
	// offlineDelay is how long a further node must be offline to raise an alert of its own. A reboot is usually shorter.
	offlineDelay = 5 * time.Minute
)

// Monitor combines the results of the nodes' checks into the health of the site. A master evaluates the nodes' reports,
// and a worker shows a master's evaluation while it has one. It needs both Reconcile and [Monitor.Run] to be called.
type Monitor struct {
	controller.Env

	Site *site.Watcher
	// Wake makes the loop run this controller and the [Reporter].
	Wake       Notifier
	Generation uint64 // of the ledger
	// Probers run the node's own checks.
	Probers   map[api.CheckName]*Prober
	Addons    *Prober
	Workloads *Workloads
	Hardware  *Hardware // may be nil
	K3s       K3s
	Cluster   interface {
		ListRequests(context.Context) ([]workloads.Request, error)
	}
	Application interface {
		Health() (health.Results, health.Application)
	}
	// Controllers supplies the conditions that may explain a failed check.
	Controllers   interface{ Conditions() condition.List }
	Configuration interface {
		Configuration(context.Context, api.Empty) (api.Configuration, error)
	}

	// Only Reconcile uses these fields.
	evaluator    health.Evaluator
	revision     revisionCheck
	triggers     map[*Prober]string
	installingAt time.Time // when a new node was last seen to install K3s
	incident     incident
	warnings     condition.List // those that this node has announced

	mu         sync.Mutex
	reports    map[roles.NodeID]timed[health.Report]
	evaluation timed[health.Evaluation]
	answer     timed[health.Evaluation] // from a master
	answeredBy roles.NodeID
	ports      []netprobe.Port
	requests   []netprobe.Port
	ledger     health.LedgerCopy
}

// incident lasts from the moment at which the site is degraded until it has not been for resolveTime.
type incident struct {
	degradedAt time.Time // the last such moment
	// degradedFor is the total time that counts towards alertDelay, so a fault that comes and goes reaches it too.
	degradedFor time.Duration
	isCounting  bool
	isAnnounced bool
	// named has the offline nodes that an alert has named.
	named map[roles.NodeID]bool
}

// timed is a value and the time at which this node got it.
type timed[T any] struct {
	value T
	at    time.Time
}

// Run runs the probes until ctx is cancelled.
func (m *Monitor) Run(ctx context.Context) {
	var running sync.WaitGroup
	for name, p := range m.Probers {
		if name != api.CheckDisks { // the agent runs that one, also outside a site
			running.Go(func() { p.run(ctx, m.Site, m.Wake) })
		}
	}
	m.Addons.run(ctx, m.Site, m.Wake)
	running.Wait()
}

// Reconcile implements [controller.Reconciler].
func (m *Monitor) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.IsFounded() {
		return controller.Result{}, nil
	}
	evaluation, isAnswered := m.mastersEvaluation(s)
	if !isAnswered {
		evaluation = m.evaluator.Evaluate(m.input(ctx, s))
	}
	m.mu.Lock()
	if isAnswered {
		m.requests = evaluation.Requests
	}
	evaluation.Requests = m.requests
	m.evaluation = timed[health.Evaluation]{evaluation, time.Now()}
	// The application still has its ports while no master can observe it.
	if len(evaluation.Health.Workloads) > 0 || evaluation.Health.Check(api.CheckApplication).State.IsOK() {
		m.ports = evaluation.Ports
	}
	m.mu.Unlock()
	m.triggerProbes(s)
	m.announce(s, evaluation.Health)
	return controller.Result{Conditions: m.announceWarnings(s)}, nil
}

func (m *Monitor) mastersEvaluation(s *site.Snapshot) (health.Evaluation, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	isCurrent := time.Since(m.answer.at) < health.ReportLifetime && s.IsOnline(m.answeredBy)
	return m.answer.value, isCurrent && !s.IsMaster()
}

func (m *Monitor) input(ctx context.Context, s *site.Snapshot) health.Input {
	now := time.Now()
	in := health.Input{
		Now: now, Self: s.Self, Names: m.Names(), Nodes: membersOf(s, now), IsChanging: isChanging(s),
		Decided: health.Results{api.CheckRedundancy: decideRedundancy(s)},
	}
	for id := range s.RolloutState.Leases {
		in.Restarting = append(in.Restarting, roles.NodeID(id))
	}
	if !s.State.Policy.Kubernetes {
		in.Decided[api.CheckAddons] = health.NotApplicable()
	}
	if r, isDecided := decideApplication(s); isDecided {
		in.Decided[api.CheckApplication] = r
		in.Decided[api.CheckBackup] = health.NotApplicable()
	}
	if configuration, err := m.Configuration.Configuration(ctx, nil); err == nil { // otherwise the check is unknown
		in.Decided[api.CheckRevision] = m.revision.decide(s.Rollout(now), configuration)
	}
	m.receive(s.Self, m.report(s))
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.reports, func(id roles.NodeID, r timed[health.Report]) bool {
		return now.Sub(r.at) >= health.ReportLifetime
	})
	for i, n := range in.Nodes {
		if r, found := m.reports[n.ID]; found {
			in.Nodes[i].Report = &r.value
		}
	}
	return in
}

// report returns this node's evidence.
func (m *Monitor) report(s *site.Snapshot) health.Report {
	r := health.Report{Node: health.Results{}}
	if m.Hardware != nil {
		r.Usage = m.Hardware.usage.Load()
	}
	r.Site, r.Application = m.Application.Health()
	for name, p := range m.Probers {
		r.Node[name] = p.Result()
	}
	// The pod network may have been probed a few seconds later than the application, and is the better explanation.
	if r.Node[api.CheckApplication].State == api.CheckFailing {
		if network := m.Probers[api.CheckPodNetwork].Latest(); network.State == api.CheckFailing {
			r.Node[api.CheckPodNetwork] = network
		}
	}
	if addons := m.Addons.Result(); addons.State != api.CheckNotApplicable {
		r.Site[api.CheckAddons] = addons
		r.Unavailable = m.Workloads.Unavailable()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ledger.Index != s.View.Index() {
		m.ledger = health.LedgerCopy{Generation: m.Generation, Index: s.View.Index(), Digest: s.View.Digest()}
	}
	r.Ledger = m.ledger
	return r.Bounded(s.IsMaster())
}

// receive stores a node's report, and reports whether it has changed.
func (m *Monitor) receive(from roles.NodeID, r health.Report) (isNew bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.reports == nil {
		m.reports = map[roles.NodeID]timed[health.Report]{}
	}
	last, isKnown := m.reports[from]
	m.reports[from] = timed[health.Report]{r, time.Now()}
	return !isKnown || last.value.Fingerprint() != r.Fingerprint()
}

// triggerProbes runs the probes early whose subject has changed.
func (m *Monitor) triggerProbes(s *site.Snapshot) {
	own, _ := s.Facts(s.Self)
	role := s.State.Roles[s.Self]
	if s.IsCoordinator() {
		m.triggerOn(m.Addons, s.LeaderSince, own.Ready, len(s.RolloutState.Leases))
	}
	for _, name := range []api.CheckName{api.CheckNodes, api.CheckKubernetes, api.CheckPodNetwork, api.CheckRedundancy} {
		m.triggerOn(m.Probers[name], own.Ready, role)
	}
	app := s.RolloutState.Application
	m.triggerOn(m.Probers[api.CheckApplication], m.Ports(), app.Mode, app.Attempt, own.Ready)
	m.triggerOn(m.Probers[api.CheckVIP], m.Ports(), s.State.Policy.VIP, role)
}

func (m *Monitor) triggerOn(p *Prober, inputs ...any) {
	if m.triggers == nil {
		m.triggers = map[*Prober]string{}
	}
	if key := fmt.Sprintln(inputs...); key != m.triggers[p] {
		m.triggers[p] = key
		p.trigger()
	}
}

// announce adds an event on the coordinator when the site has been degraded for alertDelay, and when it has recovered. A
// halted rollout has an event of its own.
func (m *Monitor) announce(s *site.Snapshot, h api.Health) {
	failed := slices.DeleteFunc(h.Failed(), func(c api.Check) bool {
		return c.Name == api.CheckRevision && s.RolloutState.IsHalted()
	})
	in := &m.incident
	if in.isCounting {
		in.degradedFor += time.Since(in.degradedAt)
	}
	if len(failed) > 0 {
		in.degradedAt = time.Now()
	}
	in.isCounting = len(failed) > 0 && s.IsCoordinator() && !m.isStarting(s)
	switch {
	case time.Since(in.degradedAt) >= resolveTime:
		if in.isAnnounced {
			m.Event("site", "The site has recovered.", "")
		}
		m.incident = incident{}
	case !in.isCounting || in.degradedFor < alertDelay:
	case in.isAnnounced:
		m.announceOfflineNodes(s)
	default:
		in.isAnnounced = true
		in.named = map[roles.NodeID]bool{}
		m.alert(m.rootCause(s, h, failed))
	}
}

// rootCause returns the first fault that fails one of these checks, and that check. The fault is zero if none is known.
func (m *Monitor) rootCause(s *site.Snapshot, h api.Health, failed []api.Check) (condition.Report, api.Check) {
	status := api.Status{
		ID: string(s.Self), Hostname: m.NodeName(s.Self),
		Health: h, Conditions: m.Controllers.Conditions().RootCauses(m.Names()),
	}
	for _, fault := range status.Faults() {
		if i := slices.IndexFunc(failed, func(c api.Check) bool { return c.Name == fault.Check }); i >= 0 {
			return fault.Report, failed[i]
		}
	}
	return condition.Report{}, failed[0]
}

// announceOfflineNodes keeps a lasting incident, such as a disk that is nearly full, from hiding the loss of a node.
func (m *Monitor) announceOfflineNodes(s *site.Snapshot) {
	for id, h := range s.Health(time.Now()) {
		switch {
		case h.Alive || roles.HasLeft(s.View, id):
			delete(m.incident.named, id)
		case h.DeadFor >= offlineDelay && !m.incident.named[id]:
			m.alert(h.Absence(id).About(string(id)).Report(m.Names()), api.Check{Name: api.CheckNodes, State: api.CheckFailing})
		}
	}
}

// alert adds an event whose message is the cause, because a phone may show nothing else.
func (m *Monitor) alert(cause condition.Report, check api.Check) {
	verdict := fmt.Sprintf("The site is degraded: its %s check is %s.", check.Name, check.State)
	if cause.IsZero() {
		m.Event("site", verdict, "Run `muster why`.")
		return
	}
	m.incident.named[roles.NodeID(cause.Node)] = true
	reason := strings.TrimSpace(cause.Remedy.Text + " " + verdict)
	cause.Remedy = condition.Remedy{}
	m.Event("site", cause.String(), reason, cause.Condition)
}

// isStarting reports whether checks may fail only because the coordinator or a node is new. A node that is offline ends
// that allowance, so one that keeps restarting cannot silence the site.
func (m *Monitor) isStarting(s *site.Snapshot) bool {
	var hasNewNode, hasOfflineNode bool
	for id, h := range s.Health(time.Now()) {
		if f, _ := s.LiveFacts(id); f.Phase == api.PhaseInstalling && h.AliveFor < installTime {
			m.installingAt = time.Now()
		}
		hasNewNode = hasNewNode || (h.Alive && min(h.AliveFor, time.Since(m.installingAt)) < startTime)
		hasOfflineNode = hasOfflineNode || (!h.Alive && !roles.HasLeft(s.View, id))
	}
	return time.Since(s.LeaderSince) < startTime || (hasNewNode && !hasOfflineNode)
}

// announceWarnings returns the warnings of the application's probe, and adds an event on the coordinator for a new one.
func (m *Monitor) announceWarnings(s *site.Snapshot) condition.List {
	if r := m.Probers[api.CheckApplication].Result(); r.State.IsOK() {
		for _, c := range r.Causes {
			if s.IsCoordinator() && !slices.ContainsFunc(m.warnings, c.Equal) {
				m.Event("site", "a certificate of the application expires soon", c.String(), c)
			}
		}
		m.warnings = r.Causes
	}
	return m.warnings
}

func (m *Monitor) currentEvaluation() health.Evaluation {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.evaluation.at) < evaluationLifetime {
		return m.evaluation.value
	}
	var unknown health.Evaluation
	for _, name := range api.CheckNames {
		unknown.Health.Checks = append(unknown.Health.Checks, api.Check{Name: name, State: api.CheckUnknown})
	}
	return unknown
}

// Health returns the health of the site. It never blocks, even on a hung disk.
func (m *Monitor) Health() api.Health { return m.currentEvaluation().Health }

// Usage returns the use of resources that a node has recently reported, or nil.
func (m *Monitor) Usage(id roles.NodeID) *api.Usage {
	m.mu.Lock()
	defer m.mu.Unlock()
	if r := m.reports[id]; time.Since(r.at) < health.ReportLifetime {
		return r.value.Usage
	}
	return nil
}

// Ports returns the ports of the site's bundle.
func (m *Monitor) Ports() []netprobe.Port {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ports
}

// Requests returns the cluster's declared requests. A master lists them, and a worker has them from a master. Both keep
// the last ones while Kubernetes is down.
func (m *Monitor) Requests(ctx context.Context, s *site.Snapshot) ([]netprobe.Port, error) {
	var listed []workloads.Request
	var err error
	canList := s.IsMaster() && m.K3s.State().Serving
	if canList {
		listed, err = m.Cluster.ListRequests(ctx)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if canList && err == nil {
		m.requests = []netprobe.Port{}
		for _, r := range listed {
			if !r.IsNew {
				m.requests = append(m.requests, r.Port)
			}
		}
	}
	if m.requests != nil {
		return m.requests, nil
	}
	return nil, err
}

// WorkingPorts returns the application's ports, or none while its probe fails. Clients that went unanswered during a known
// outage must not prolong it.
func (m *Monitor) WorkingPorts() []netprobe.Port {
	if !m.Probers[api.CheckApplication].Latest().State.IsOK() {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Concat(m.ports, m.requests)
}
