package node

import (
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/p2p"
)

// requester sends the application's requests, for its check and for every trial.
var requester = checks.Requester{Cluster: k3s.LocalPods{}}

// healthControllers run the node's checks, and combine them with those of the other nodes.
func (m *siteMember) healthControllers() []controller.Controller {
	a := m.agent
	cluster := &workloads.Client{Kubeconfig: k3s.KubeconfigPath(k3s.Server)}
	m.health = &checks.Monitor{
		Env: m.env(), Site: m.watch, Wake: &a.loop.Peers, Generation: m.ledger.Site().Generation,
		K3s: a.distro, Cluster: cluster, Application: m.application, Configuration: m.commands(), Controllers: a.loop,
		Probers:   map[api.CheckName]*checks.Prober{api.CheckDisks: a.diskProber},
		Addons:    checks.NewProber(api.CheckAddons, checks.Addons{K3s: a.distro, Cluster: cluster}),
		Workloads: &checks.Workloads{Cluster: cluster},
		Hardware:  &checks.Hardware{Host: a.opts.Hardware, Disk: a.disk},
	}
	for name, probe := range m.probes() {
		m.health.Probers[name] = checks.NewProber(name, probe)
	}
	a.host.Handle(checks.Protocol, p2p.AccessMember, m.health.HandleStream)
	return []controller.Controller{
		{
			Name: "health", Reconciler: m.health, Input: controller.PartialSnapshot,
			Period: checks.EvaluationPeriod, MinInterval: time.Second, WatchesPeers: true,
		},
		{
			Name: "health-report", Scope: multiNodeSites, Input: controller.PartialSnapshot,
			Period: checks.EvaluationPeriod, MinInterval: time.Second, WatchesPeers: true,
			Reconciler: &checks.Reporter{Monitor: m.health, Mesh: a.host},
		},
		{
			Name: "ring-trial", Scope: controller.Masters, MinInterval: time.Second, WatchesPeers: true,
			Reconciler: &checks.RingTrial{Env: m.env(), Monitor: m.health},
		},
		{
			Name: "workloads", Scope: a.servingCoordinator(), Period: health.Interval, MinInterval: health.Interval / 2,
			Reconciler: m.health.Workloads,
		},
	}
}

// probes returns the probes that every node runs.
func (m *siteMember) probes() map[api.CheckName]checks.Probe {
	a := m.agent
	status := nodeStatus{a.view}
	custom := checks.Custom{Status: status}
	if a.stages.hasCheck() {
		custom.Stage = a.healthCheck
	}
	return map[api.CheckName]checks.Probe{
		api.CheckNodes:       checks.Node{Status: status},
		api.CheckHardware:    m.health.Hardware,
		api.CheckLedger:      checks.Ledger{Replica: m.ledger},
		api.CheckKubernetes:  checks.Kubernetes{K3s: a.distro},
		api.CheckPodNetwork:  checks.PodNetwork{K3s: a.distro, Network: &k3s.PodNetwork{}},
		api.CheckApplication: &checks.Services{Application: m.health, Requester: requester, Pods: k3s.LocalPods{}},
		api.CheckVIP:         &checks.VIP{Application: m.health, Interface: a.opts.Config.KubeVIP.Interface},
		api.CheckRedundancy:  checks.Redundancy{Replica: m.ledger, Status: status},
		api.CheckCustom:      custom,
	}
}

// nodeStatus implements [checks.NodeStatus].
type nodeStatus struct{ view *statusView }

func (s nodeStatus) IsRunning() bool               { return s.view.phases.get().Phase == api.PhaseRunning }
func (s nodeStatus) Conditions() condition.Reports { return s.view.conditions() }

// PassingChecks implements [configuration.Node].
func (m *siteMember) PassingChecks() []string { return m.health.PassingChecks() }
