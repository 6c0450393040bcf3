package node

import (
	"context"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/vpn"
)

// observer implements [assessment.NetworkObserver].
type observer struct{ agent *Agent }

func (o observer) Observe(ctx context.Context) assessment.Observation {
	return o.agent.observation(ctx)
}
func (o observer) PeerReachability() map[string]bool { return o.agent.view.peerReachability() }
func (o observer) ProbeDNS(ctx context.Context) bool { return o.agent.resolverMonitor.Probe(ctx) }

func (o observer) CheckRouter(ctx context.Context, before string) error {
	return o.agent.routerMonitor.Check(ctx, vpn.Family(before))
}

// observation returns the health of this node and its peers, for the assessment of an image or a configuration.
func (s *siteState) observation(ctx context.Context) assessment.Observation {
	m, joining := s.member.Load(), s.joining.Load()
	if m == nil || !m.isFounded() {
		return assessment.Observation{Loading: m == nil && !joining}
	}
	if _, merged := m.conflicts.Merged(); merged {
		return assessment.Observation{} // like a joining node: the other site will assign its role
	}
	snapshot, err := m.watch.Snapshot()
	if err != nil {
		return assessment.Observation{StateError: condition.LedgerRecordUnreadable.New("error", err)}
	}
	a, gossip := m.agent, m.gossip.Load()
	input := assessment.HealthInput{
		Site: snapshot, Connected: a.mesh.HasAddress(snapshot.State.Addresses[snapshot.Self]),
		// A peer counts as seen even if it has since left.
		PeerSeen: gossip != nil && slices.ContainsFunc(gossip.Members(), func(s membership.Member) bool {
			return s.ID != a.identity.ID()
		}),
		HasQuorum: m.ledger.Status().HasQuorum,
		Age:       time.Since(m.startedAt), K3s: a.distro.State(), BlockedReason: condition.K3sNotStarted.New(),
		DNSFailure: a.resolverMonitor.Failure(snapshot), NodeOutdated: m.nodeMetadata.Outdated(),
	}
	if attempt := m.k3s.LastAttempt(); attempt != nil {
		input.BlockedReason, input.NoBackupSpace = attempt.BlockedReason, attempt.NoBackupSpace
		input.StartError = attempt.Err
	}
	o := a.bootAssessor.BuildObservation(ctx, input)
	o.DataDisk = a.dataMounter.K3sBlockedReason()
	o.DiskBlockage = a.disk.Blockage()
	o.HasDiskPressure = o.HasDiskPressure && a.disk.HasLackedSpace() // otherwise the kubelet's thresholds are wrong
	o.RouterError = a.routerMonitor.CheckImage(ctx, snapshot)
	o.IsRouterOutage = network.IsRouterOutage(snapshot)
	o.Failures = m.health.Failures(snapshot)
	return o
}
