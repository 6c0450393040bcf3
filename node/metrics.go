package node

import (
	"time"

	"github.com/muster-edge/muster/node/server/metrics"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles/rollout"
)

// metricsSample collects this node's Prometheus metrics.
func (v *statusView) metricsSample() metrics.Sample {
	s := metrics.Sample{Status: v.status(), PhaseSince: v.phases.get().Since, ControllerRuns: v.loop.Runs()}
	host := v.host.Load()
	if host == nil {
		return s
	}
	s.Connected, s.Accepted, s.Refused = len(host.Peers()), host.Accepted(), host.Refusals().Counts()
	if gossip := v.gossip.Load(); gossip != nil {
		s.Gossip = map[string]int{}
		for _, status := range []membership.Status{membership.Alive, membership.Dead, membership.Left} {
			s.Gossip[status.String()] = 0
		}
		for _, m := range gossip.Members() {
			s.Gossip[m.Status.String()]++
		}
	}
	peers, _ := v.mesh.Peers() // `muster why` reports an unreadable device
	for _, p := range peers {
		path, _ := v.mesh.Path(p.Address)
		s.Peers = append(s.Peers, metrics.Peer{ID: p.ID, Path: path, Received: p.ReceivedBytes, Sent: p.SentBytes})
	}
	if m := v.state.member.Load(); m != nil && m.isFounded() {
		if now, err := m.watch.Snapshot(); err == nil {
			s.Rollout = rollout.Status(now.Rollout(time.Now())).Phase
			s.Application, s.HasFailedApplication = now.RolloutState.Application, now.RolloutState.HasFailedApplication()
		}
	}
	return s
}
