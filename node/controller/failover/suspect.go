package failover

import (
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
)

// suspect is a master's record of a node that it probes.
type suspect struct {
	prober *prober
	// since is when the probes began.
	since time.Time
	// isSuspected is false for a node that is probed only because another one is silent.
	isSuspected bool
	// isRelayed is determined when the probes begin, because the mesh later tries a relay for every silent node.
	isRelayed bool
	// aliveAt is the last sign of life. It is zero if there was none since the probes began.
	aliveAt time.Time
	// heldUntil is the end of the grace period after a mass loss that included the node.
	heldUntil time.Time

	progress
}

// progress is the state of a failover. A sign of life resets it.
type progress struct {
	// surveyedAt is when the other nodes were first probed.
	surveyedAt time.Time
	// status is nil until it has been read, at readAt.
	status *admin.NodeStatus
	readAt time.Time
	// nextCheck is the earliest time of the next step.
	nextCheck time.Time
	withdrawn bool
	// evicted is set once the stateless pods are evicted. Replacements that are pinned to the node then stay, instead
	// of being evicted in a loop.
	evicted    bool
	conditions condition.List
}

// noteLife records a sign of life, unless it is older than the probes or already known.
func (n *suspect) noteLife(at time.Time) {
	if !at.Before(n.since) && at.After(n.aliveAt) {
		n.aliveAt = at
		n.progress = progress{}
	}
}

// update records the node's answers and the renewals of its Lease.
func (n *suspect) update(l lease) {
	answeredAt, _ := n.prober.result()
	n.noteLife(answeredAt)
	if l.isRenewal {
		n.noteLife(l.seenAt)
	}
}

// answers reports whether the node has answered one of the latest probes.
func (n *suspect) answers() bool {
	answeredAt, silentFor := n.prober.result()
	return !answeredAt.IsZero() && silentFor < surveyTimeout
}

func (n *suspect) silentSince() time.Time { return latest(n.since, n.aliveAt) }

// silentFor returns for how long the node has been probed without any sign of life.
func (n *suspect) silentFor() time.Duration {
	_, unanswered := n.prober.result()
	return min(unanswered, time.Since(n.silentSince()))
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
