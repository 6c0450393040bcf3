package node

import (
	"context"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/p2p/membership"
)

// observation is what the verdict on the image needs to know of this node and of the others.
func (p *place) observation(ctx context.Context) assessment.Observation {
	m, newcomer := p.member.Load(), p.newcomer.Load()
	if m == nil || !m.founded() {
		return assessment.Observation{Unread: m == nil && !newcomer, StateProblem: p.damage.said()}
	}
	if _, over := m.meeting.Ended(); over {
		return assessment.Observation{} // like a newcomer: the other site will say what it is to be
	}
	now, err := m.watch.Snapshot()
	if err != nil {
		return assessment.Observation{StateProblem: err.Error()}
	}
	a, gossip := m.agent, m.gossip.Load()
	sight := assessment.Sight{
		Site: now, Connected: a.mesh.Carries(now.State.Addresses[now.Self]),
		// A node that has left since was heard, too.
		Heard: gossip != nil && slices.ContainsFunc(gossip.Members(), func(s membership.Member) bool {
			return s.ID != a.identity.ID()
		}),
		Age: time.Since(m.begun), K3s: a.distro.State(), Held: "K3s has not been asked for yet",
		NoNames: a.resolver.Lost(now),
	}
	if tried := m.k3s.Tried(); tried != nil {
		sight.Held, sight.NoCopy = tried.Held, tried.NoCopy
		if tried.Failed != nil {
			sight.Failed = tried.Failed.Error()
		}
	}
	return a.image.See(ctx, sight)
}
