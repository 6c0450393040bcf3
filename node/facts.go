package node

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// factPublisher collects this node's facts from the agent's components, and publishes them.
type factPublisher struct {
	agent   *Agent
	lastRun time.Time
}

// largeSiteFactInterval is the least time between two publications in a site that has hubs. Every node verifies every
// fact, so a starting node should not publish each of its steps.
const largeSiteFactInterval = time.Second

// Reconcile implements [controller.Reconciler].
func (p *factPublisher) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	a := p.agent
	if len(a.members().Topology().Hubs()) > 0 {
		if err := process.Sleep(ctx, time.Until(p.lastRun.Add(largeSiteFactInterval))); err != nil {
			return controller.Result{}, err
		}
	}
	p.lastRun = time.Now()
	f := site.Facts{Conflict: a.factCache.InConflict(a.identity.ID())}
	if err := a.localAddrs.ReportFacts(ctx, &f); err != nil {
		return controller.Result{}, fmt.Errorf("observe this node: %w", err)
	}
	a.reportFacts(&f)
	a.loop.ReportFacts(&f)
	a.mesh.ReportFacts(&f)
	a.bootAssessor.ReportFacts(&f)
	if m := a.member.Load(); m != nil {
		m.reportFacts(&f)
	}
	if err := a.factCache.Publish(f.Bounded()); err != nil {
		return controller.Result{}, fmt.Errorf("publish facts: %w", err)
	}
	if f.Conflict {
		return controller.Result{Conditions: condition.IdentityConflict.New().List()}, nil
	}
	lan, err := a.localAddrs.Interfaces().CheckLAN()
	if err == nil && lan.IsZero() {
		lan, err = a.localAddrs.Interfaces().CheckFamilies()
	}
	return controller.Result{Conditions: lan.List()}, err
}

// reportFacts adds the facts that do not depend on site membership.
func (a *Agent) reportFacts(f *site.Facts) {
	phase, c := a.phases.get(), a.opts.Config
	f.Hostname, f.StaticRole, f.Version, f.FeatureLevel = a.enrolRequest.Hostname, staticRole(c), api.Version, FeatureLevel
	f.JoinOnly, f.Policy = c.P2P.JoinOnly || isTokenReplaced(a.sharedHost.Load()), a.localAddrs.LocalPolicy
	f.Phase, f.Ready, f.Condition = phase.Phase, phase.Phase == api.PhaseRunning, phase.Condition
	if a.member.Load() == nil {
		f.Row, f.RowRole = a.ownRow()
	}
	kubernetes := a.distro.State()
	f.Kubernetes = site.KubernetesFacts{
		Version: kubernetes.Version, Serving: kubernetes.Serving, NodeReady: kubernetes.NodeReady,
		CAHash: kubernetes.CAHash, TokenEpoch: kubernetes.TokenEpoch, Snapshot: kubernetes.Datastore.RollbackSnapshot,
		SharedSettings: k3s.SharedSettings(c.K3s.Args, c.K3s.EmbeddedRegistry), Stopped: !kubernetes.Running,
		Corrupt: kubernetes.Datastore.Corruption != nil, HasVolumes: len(k3s.Volumes("")) > 0,
		StalePods: !kubernetes.PodsReported, AgentStartedAt: onCurrentClock(a.startedAt),
	}
	f.RestartRequest = a.restartStore.RebootRequest()
	f.Rollout.Platform = "linux/" + runtime.GOARCH
}

// onCurrentClock returns an earlier reading of the clock as it would be if the clock had not been stepped since.
func onCurrentClock(t time.Time) time.Time {
	now := time.Now()
	return now.Add(-now.Sub(t)).Truncate(time.Second).UTC()
}

func staticRole(c *config.Config) roles.Role { return roles.Role(c.P2P.Role) }

// ownRow returns the name and role of the row that selects this machine in its own configuration, if any. It counts only
// for the bootstrap of a site.
func (a *Agent) ownRow() (string, roles.Role) {
	table, self := a.opts.Config.Nodes, a.enrolRequest.Member(site.NodeID(a.identity.ID()))
	for _, name := range table.Names() {
		if table.Selects(name, self, "") {
			return name, table[name].Role
		}
	}
	return "", roles.None
}

// reportFacts adds the facts of a site member.
func (m *siteMember) reportFacts(f *site.Facts) {
	m.shutdown.ReportFacts(f)
	m.restart.ReportFacts(f)
	if m.agent.bootAssessor != nil {
		m.osUpgrade.ReportFacts(f)
	} else { // rollouts skip this machine, and no worker may run a newer K3s than a master
		f.Rollout.K3s = skew.Parse(f.Kubernetes.Version)
	}
	m.k3s.ReportFacts(f)
	m.policies.ReportFacts(f)
	m.configuration.ReportFacts(f)
	m.tiebreaker.ReportFacts(f)
	m.vip.ReportFacts(f)
	m.fetcher.ReportFacts(f)
	m.imageProxy.ReportFacts(f)
	f.Ledger.Generation = m.ledger.Site().Generation
	if m.shouldReportIndex() {
		f.Ledger.Index = m.ledger.Index()
	}
	if _, state, err := m.watch.Decisions(); err == nil {
		f.Address = state.Addresses[m.self()]
	}
}

// workerIndexDelay is how long a worker of a large site waits without quorum before it publishes its ledger index.
// Otherwise every election would make all nodes publish twice, just when the masters are overloaded.
const workerIndexDelay = 30 * time.Second

// shouldReportIndex reports whether a recovery may need this node's ledger index. Only the fact publisher calls it.
func (m *siteMember) shouldReportIndex() bool {
	if m.ledger.Status().HasQuorum {
		m.quorumLostAt = time.Time{}
		return false
	}
	m.quorumLostAt = cmp.Or(m.quorumLostAt, time.Now())
	inRing := len(m.members.Topology().Ring()) > 0
	return !inRing || time.Since(m.quorumLostAt) >= workerIndexDelay
}
