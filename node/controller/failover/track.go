package failover

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// track updates the suspects from gossip, the probes and the Leases. It never waits for Kubernetes.
func (c *Controller) track(ctx context.Context, s *site.Snapshot, g gossip) {
	if c.wasOnline == nil {
		c.wasOnline = map[roles.NodeID]bool{}
		c.suspects = map[roles.NodeID]*suspect{}
		c.withdrawnAt = map[roles.NodeID]time.Time{}
	}
	now := time.Now()
	if len(c.suspects) > 0 && now.Sub(c.watchedAt) > maxRunGap {
		c.unavailableAt = now
	}
	c.watchedAt = now

	for id := range s.State.Roles {
		if !g.IsSuspect(id) {
			c.wasOnline[id] = true
		} else if isEligible(s, id) {
			c.watch(ctx, s, id)
		}
		if !s.IsOnline(id) && s.HasKubernetesNode(id) {
			c.returns.arm()
		}
	}
	for id, n := range c.suspects {
		n.update(c.Leases.get(s.State.Names[id]))
		if answersAnotherMaster(s, g, id) {
			n.noteLife(now)
		}
		hasRespondedSince := n.isSuspected || !n.aliveAt.IsZero() // by a refutation, or otherwise
		n.isSuspected = g.IsSuspect(id)
		hasRecovered := !n.isSuspected && hasRespondedSince
		if !isEligible(s, id) || hasRecovered {
			c.forget(id)
		}
	}
	if len(c.suspects) == 0 {
		return
	}
	c.survey(ctx, s)
	if !c.LAN.CheckLink().IsZero() {
		c.heldUntil = now.Add(bootGrace)
	}
	for id, n := range c.suspects {
		if n.silentFor() >= surveyTimeout && c.observe(s, id).isMassLoss() {
			n.heldUntil = now.Add(bootGrace)
		}
	}
}

// isEligible reports whether this master may fail a node over.
func isEligible(s *site.Snapshot, id roles.NodeID) bool {
	return s.State.Policy.FailoverAfter > 0 && id != s.Self && s.HasKubernetesNode(id)
}

// watch starts to probe a node, unless that has begun already.
func (c *Controller) watch(ctx context.Context, s *site.Snapshot, id roles.NodeID) {
	if c.suspects[id] != nil {
		return
	}
	n := &suspect{since: time.Now()}
	address := s.EtcdHost(id)
	var lan netip.Addr
	if s.OnMesh {
		path, _ := c.Mesh.Path(address)
		n.isRelayed = path == api.PathRelay || path == api.PathNone
		if f, _ := s.Facts(id); !n.isRelayed && c.LAN.IsLocal(f.VPN.Underlay) {
			lan = f.VPN.Underlay
		}
	}
	n.prober = startProber(ctx, c.Probe, address, lan)
	c.suspects[id] = n
}

func (c *Controller) forget(id roles.NodeID) {
	c.suspects[id].prober.stop()
	delete(c.suspects, id)
}

// survey probes all nodes once a suspect has fallen silent. Each is forgotten again at its first sign of life.
func (c *Controller) survey(ctx context.Context, s *site.Snapshot) {
	isDue := false
	for _, n := range c.suspects {
		if n.isSuspected && n.surveyedAt.IsZero() && n.silentFor() >= transientSuspicion {
			n.surveyedAt = time.Now()
			isDue = true
		}
	}
	for id := range s.State.Roles {
		if isDue && isEligible(s, id) {
			c.watch(ctx, s, id)
		}
	}
}

// answering returns the suspects that this master must report to the coordinator as alive.
func (c *Controller) answering(s *site.Snapshot) []roles.NodeID {
	if s.IsCoordinator() {
		return nil
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.suspects)), func(id roles.NodeID) bool {
		n := c.suspects[id]
		return !n.isSuspected || !n.answers() || time.Since(n.since) < transientSuspicion
	})
}

// answersAnotherMaster reports whether a master that is itself above suspicion gets answers from a node.
func answersAnotherMaster(s *site.Snapshot, g gossip, id roles.NodeID) bool {
	return slices.ContainsFunc(s.State.Masters(), func(master roles.NodeID) bool {
		f, _ := g.LiveFacts(master)
		return master != s.Self && !g.IsSuspect(master) && slices.Contains(f.Answering, id)
	})
}

// observe returns what is known about a silent node.
func (c *Controller) observe(s *site.Snapshot, id roles.NodeID) observation {
	n := c.suspects[id]
	heldUntil := latest(c.heldUntil, n.heldUntil)
	o := observation{
		delay: s.State.Policy.FailoverAfter, silentFor: n.silentFor(), wasOnline: c.wasOnline[id],
		restarting: s.IsRestarting(id), relayed: n.isRelayed, outlivedSuspicion: !n.aliveAt.IsZero(),
		surveying: n.surveyedAt.IsZero() || time.Since(n.surveyedAt) <= surveyTimeout+probeInterval,
		held:      time.Now().Before(heldUntil), withdrawn: n.withdrawn, status: n.status,
		leaseIdleFor: time.Since(latest(c.Leases.get(s.State.Names[id]).seenAt, c.unavailableAt, heldUntil)),
	}
	for other := range s.State.Roles {
		m := c.suspects[other]
		switch {
		case other == id:
			o.lostTogether++
		case !s.HasKubernetesNode(other):
		case m == nil || m.silentFor() < surveyTimeout:
			o.remaining++
		case isJoining(s, other):
		case m.silentSince().Sub(n.silentSince()).Abs() <= simultaneous && !s.IsRestarting(other):
			o.lostTogether++
		}
	}
	return o
}

// isJoining reports whether a node has yet to start its kubelet, so that its silence says nothing about the network.
func isJoining(s *site.Snapshot, id roles.NodeID) bool {
	f, _ := s.Facts(id)
	return slices.Contains([]api.Phase{api.PhaseEnrolling, api.PhaseJoining, api.PhaseConnecting, api.PhaseInstalling}, f.Phase)
}
