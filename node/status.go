package node

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/disk"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/merge"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/controller/vip"
	"github.com/muster-edge/muster/node/server/webhook"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
)

// statusView builds the status, the conditions, the node list and the metrics for the API.
type statusView struct {
	agent        controller.Agent
	state        *siteState
	self         peer.ID
	hostname     string // the machine's own; the site may have assigned another
	siteName     string
	imageDate    time.Time
	config       *config.Config
	configReader *trial.Planner // knows the changes to config that needed no restart
	warnings     []string       // from loading the configuration
	phases       *phaseTracker
	loop         *controller.Loop
	bootAssessor *assessment.BootAssessor
	notifier     *webhook.Notifier
	localAddrs   *network.LocalAddresses
	mesh         *network.Mesh
	relays       *network.RelayRegistrar
	sites        *merge.Detector
	factCache    *site.FactCache
	host         *atomic.Pointer[p2p.Host] // holds nil until it has started, as does gossip
	gossip       *atomic.Pointer[membership.Membership]
}

// status returns the node's current status.
func (v *statusView) status() api.Status {
	s := api.Status{
		ID: v.self.String(), Hostname: v.hostname, Phase: v.phases.get().Phase, Version: api.Version,
		Voters: []string{}, Conditions: v.conditions(), SiteName: v.siteName, Relay: v.relays.State(),
	}
	var own site.Facts
	v.bootAssessor.ReportFacts(&own)
	s.Slot, s.Image, s.ImageVersion, s.Verdict = own.Slot, own.Image, own.ImageVersion, own.Verdict
	s.ImageDate = v.imageDate
	if v.host.Load() == nil {
		return s
	}
	rows := v.nodes()
	s.Members = len(rows)
	s.VPN = v.mesh.Mode()
	m := v.state.member.Load()
	if m == nil {
		return s
	}
	s.Health = m.health.Health()
	s.Workloads = m.health.Workloads.All()
	l := m.ledger
	s.Site, s.Generation, s.Index = l.Site().ID, int(generations.Number(l.Site().Generation)), l.Index()
	ls := l.Status()
	if snapshot, err := m.watch.Snapshot(); err == nil {
		s.FaultTolerance, s.Masters = snapshot.FaultTolerance(ls), len(snapshot.State.Masters())
		if address := snapshot.State.Policy.VIP; address.IsValid() {
			s.VIP, s.VIPHolder = address.String(), snapshot.State.Names[vip.Holder(snapshot)]
		}
	}
	switch inventory := v.bootAssessor.Inventory(); {
	case inventory.IsEncrypted():
		s.DiskEncryption = api.DiskEncryptionTPM
	case inventory.IsUnencrypted():
		s.DiskEncryption = api.DiskEncryptionNone
	}
	s.Quorum = ls.HasQuorum
	for _, id := range ls.Voters {
		s.Voters = append(s.Voters, id.String())
	}
	if id, ok := l.Coordinator(); ok {
		s.Coordinator, s.CoordinatorHostname = id.String(), v.nodeName(id.String())
	}
	for _, r := range rows {
		if r.ID == s.ID {
			s.Hostname, s.Role, s.Address = r.Hostname, r.Role, r.Address
		}
	}
	if snapshot, err := m.watch.Snapshot(); err == nil && s.DiskEncryption == api.DiskEncryptionTPM {
		s.RecoveryKeyLocation = disk.RecoveryKeyLocation(snapshot)
	}
	return s
}

// nodes returns this node and the site's other members or, without a site, its gossip peers.
func (v *statusView) nodes() []api.Node {
	host := v.host.Load()
	if host == nil {
		return []api.Node{}
	}
	gossip, m := v.gossip.Load(), v.state.member.Load()
	seen := map[peer.ID]membership.Member{}
	known := []peer.ID{v.self}
	if gossip != nil {
		for _, s := range gossip.Members() {
			seen[s.ID] = s
			if m == nil && s.ID != v.self {
				known = append(known, s.ID)
			}
		}
	}
	var state roles.State
	if m != nil {
		// The controllers report ledger records that do not decode. The table then shows only the nodes' facts.
		_, state, _ = m.watch.Decisions()
		known = append(known, m.members.Others()...)
	}
	reached := v.mesh.HandshakenPeers()
	topology := v.state.members().Topology()
	var all []api.Node
	for _, id := range known {
		node := site.NodeID(id)
		f, _ := v.factCache.Get(id)
		r := api.Node{
			ID: id.String(), Hostname: cmp.Or(state.Names[node], f.Hostname), Role: state.Roles[node],
			Phase: f.Phase, Ready: f.Ready, Version: f.Version, K3sVersion: f.Kubernetes.Version,
			Slot: f.Slot, Image: f.Image, ImageVersion: f.ImageVersion, Verdict: f.Verdict, Path: api.PathSelf,
			LANAddresses: f.LANAddresses(), LastSeen: time.Now().UTC(),
		}
		reported := f.Condition
		if record, enrolled := state.Member(node); enrolled {
			r.Serial, r.MACs = record.Serial, strings.Fields(record.MACs)
		}
		if address, ok := state.Addresses[node]; ok {
			r.Address = address.String()
		}
		if id == v.self {
			// This node's own phase is newer here than in its facts.
			phase := v.phases.get()
			r.Phase, r.Ready, reported = phase.Phase, phase.Phase == api.PhaseRunning, phase.Condition
		} else {
			s, known := seen[id]
			alive := known && s.Status == membership.Alive
			r.Path = pathTo(alive, host.IsConnected(id) || topology.IsIndirect(id), reached[id], v.config.UsesMesh())
			path, problem := v.mesh.Path(state.Addresses[node])
			if r.Path == api.PathDirect || (alive && path == api.PathIdle) {
				r.Path = path
				if reported.IsZero() {
					reported = network.PathCondition(problem, r.ID)
				}
			}
			if !alive {
				r.Phase = api.PhaseUnreachable
				r.Ready = false
				r.LastSeen = s.Since.UTC()
				reported = condition.NodeNotSeen.New()
				if known {
					reported = condition.NodeUnreachable.New("duration", time.Since(s.Since))
				}
			}
		}
		if m != nil && r.Phase != api.PhaseUnreachable {
			r.Usage = m.health.Usage(node)
		}
		r.Condition = reported.Report(v.nodeName)
		r.Reason = r.Condition.Text()
		all = append(all, r)
	}
	slices.SortFunc(all, func(x, y api.Node) int {
		a, _ := netip.ParseAddr(x.Address)
		b, _ := netip.ParseAddr(y.Address)
		return cmp.Or(a.Compare(b), cmp.Compare(x.ID, y.ID))
	})
	return all
}

// machines serves [api.GetNodes]: the nodes, followed by the pending machines.
func (v *statusView) machines() []api.Node {
	all := v.nodes()
	for _, m := range v.PendingMachines() {
		report := member.PendingCondition(m).Report(v.nodeName)
		all = append(all, api.Node{
			ID: m.ID.String(), Hostname: m.Hostname, Serial: m.Serial, Phase: api.PhasePending, Path: api.PathNone,
			LastSeen: m.LastSeen.UTC(), Condition: report, Reason: report.Text(),
			Pending: &api.Pending{Source: m.Source, OnLAN: m.OnLink, MACs: m.MACs, Since: m.FirstSeen.UTC()},
		})
	}
	return all
}

// PendingMachines returns the machines that have recently tried to join through this node, and are not members.
func (v *statusView) PendingMachines() []p2p.PendingMachine {
	host := v.host.Load()
	if host == nil || v.state.member.Load() == nil {
		return nil
	}
	return slices.DeleteFunc(host.Pending().List(), func(m p2p.PendingMachine) bool {
		return host.MembershipStatus(m.ID) != identity.StatusUnknown
	})
}

// pathTo returns how packets reach a node: over the mesh after a WireGuard handshake or, if the mesh is disabled, over
// the LAN while the control plane is connected.
func pathTo(alive, connected, reached, mesh bool) api.Path {
	switch {
	case !alive:
		return api.PathNone
	case mesh && reached:
		return api.PathDirect
	case !mesh && connected:
		return api.PathLAN
	}
	return api.PathNone
}
