package node

import (
	"context"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/p2p/membership"
)

// observation is what the verdict on the image needs to know of this node and of the others.
func (s *siteState) observation(ctx context.Context) assessment.Observation {
	m, joining := s.member.Load(), s.joining.Load()
	if m == nil || !m.isFounded() {
		return assessment.Observation{Loading: m == nil && !joining, StateError: s.corruption.get().String()}
	}
	if _, merged := m.conflicts.Merged(); merged {
		return assessment.Observation{} // like a newcomer: the other site will say what it is to be
	}
	snapshot, err := m.watch.Snapshot()
	if err != nil {
		return assessment.Observation{StateError: err.Error()}
	}
	a, gossip := m.agent, m.gossip.Load()
	input := assessment.HealthInput{
		Site: snapshot, Connected: a.mesh.HasAddress(snapshot.State.Addresses[snapshot.Self]),
		// A node that has left since was heard, too.
		PeerSeen: gossip != nil && slices.ContainsFunc(gossip.Members(), func(s membership.Member) bool {
			return s.ID != a.identity.ID()
		}),
		Age: time.Since(m.startedAt), K3s: a.distro.State(), BlockedReason: "K3s has not been asked for yet",
		DNSFailure: a.resolverMonitor.Failure(snapshot).String(),
	}
	if attempt := m.k3s.LastAttempt(); attempt != nil {
		input.BlockedReason, input.NoBackupSpace = attempt.BlockedReason.String(), attempt.NoBackupSpace
		if attempt.Err != nil {
			input.StartError = attempt.Err.Error()
		}
	}
	return a.bootAssessor.BuildObservation(ctx, input)
}
