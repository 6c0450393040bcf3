package failover

import (
	"time"

	"github.com/muster-edge/muster/k3s/admin"
)

const (
	// simultaneous is the interval within which the loss of several nodes suggests a common cause.
	simultaneous = time.Minute
	// bootGrace is the least time that a node gets to appear after this agent has started.
	bootGrace = time.Minute
	// restartGrace is how long a planned restart explains a node's silence. Kubernetes evicts its pods soon afterwards.
	restartGrace = 5 * time.Minute
	// minRenewInterval is the kubelet's default. renewSlack covers its jitter and the request.
	minRenewInterval = 10 * time.Second
	renewSlack       = 2 * time.Second
)

// observation is what a master knows about an offline node whose kubelet has just failed a probe.
type observation struct {
	// delay is the policy's failover_after.
	delay time.Duration
	// silentFor is the time since the node's last sign of life: gossip, an answered probe, or a renewal of its Lease.
	silentFor time.Duration
	// wasOnline means that this agent has seen the node online. After a site-wide power cut, the others are booting.
	wasOnline bool
	// restarting means that the node has begun a restart under a lease.
	restarting bool
	// lostTogether counts the nodes that fell silent at about the same time, including this one. remaining counts those
	// that are alive.
	lostTogether, remaining int

	// status is nil until it has been read.
	status *admin.NodeStatus
	// leaseIdleFor is how long this master has seen the Lease unchanged while Kubernetes was available.
	leaseIdleFor time.Duration
	// leaseAge is the time since the last renewal. It depends on the node's clock until a renewal has been observed, so
	// it never justifies an eviction.
	leaseAge time.Duration
}

// mayBeBooting reports whether the node may only be slower to start than this master. That doubt ends when Kubernetes's
// own grace period has passed too.
func (o observation) mayBeBooting() bool {
	isOverdue := o.status.Unreachable && o.silentFor >= bootGrace
	return !o.wasOnline && !o.status.MarkedLost && !isOverdue
}

// action is the next step for an offline node.
type action string

const (
	actionIgnore  action = "ignore"  // the node is expected back
	actionSuspend action = "suspend" // too many nodes are lost
	actionRead    action = "read"    // read the node's status, and decide again
	actionWait    action = "wait"    // the evidence is insufficient so far
	actionReport  action = "report"  // leave the node to Kubernetes, and report its stateful pods
	actionMark    action = "mark"    // mark the node and its pods as not ready
	actionEvict   action = "evict"   // evict its stateless pods, and report the stateful ones
)

// decide returns the next step for a node.
func decide(o observation) action {
	switch {
	case o.restarting && o.silentFor < restartGrace:
		return actionIgnore
	case o.restarting:
		return actionReport
	case o.lostTogether > 1 && o.lostTogether >= o.remaining:
		return actionSuspend
	case o.status == nil:
		return actionRead
	case o.mayBeBooting():
		return actionWait
	}
	interval := max(o.status.RenewInterval, minRenewInterval)
	missedRenewal := max(o.leaseAge, o.leaseIdleFor) >= interval+renewSlack
	missedTwoRenewals := o.leaseIdleFor >= 2*interval+renewSlack
	switch {
	case o.silentFor < o.delay || !missedRenewal:
		return actionWait
	case !o.status.Unreachable:
		return actionMark
	case missedTwoRenewals && o.status.Tainted: // without the taint, replacements could return to the node
		return actionEvict
	}
	return actionWait
}
