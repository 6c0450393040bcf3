package failover

import (
	"time"

	"github.com/muster-edge/muster/k3s/admin"
)

const (
	// simultaneous is the interval within which the loss of several nodes suggests a common cause.
	simultaneous = time.Minute
	// bootGrace is the least time that a node gets to appear after this agent has started, or the network has returned.
	// It covers a switch's ports coming up one by one, and the 30 seconds for which spanning tree blocks each.
	bootGrace = time.Minute
	// restartGrace is how long a planned restart explains a node's silence. Kubernetes evicts its pods soon afterwards.
	restartGrace = 5 * time.Minute
	// minRenewInterval is the kubelet's default. renewSlack covers its jitter and the request.
	minRenewInterval = 10 * time.Second
	renewSlack       = 2 * time.Second
)

// timing is how much longer than failover_after a node must be silent for each step.
type timing struct {
	withdraw, mark, evict time.Duration
	// missedRenewals is the number that an eviction needs.
	missedRenewals int
}

var (
	// By default, an outage of eight seconds leaves the Node alone. Kubernetes gets a second to taint it.
	directTiming = timing{mark: 6 * time.Second, evict: 7 * time.Second, missedRenewals: 1}
	// A relayed node is silent whenever its agent restarts.
	relayedTiming = timing{
		withdraw: 6500 * time.Millisecond, mark: 12 * time.Second, evict: 27 * time.Second, missedRenewals: 2,
	}
)

// observation is what a master knows about a suspected node that does not answer its probes.
type observation struct {
	// delay is the policy's failover_after.
	delay time.Duration
	// silentFor is the time since the suspicion began, or since a later answer or renewal of the Lease.
	silentFor time.Duration
	// wasOnline means that this agent has seen the node online. After a site-wide power cut, the others are booting.
	wasOnline bool
	// restarting means that the node has begun a restart under a lease.
	restarting bool
	// relayed means that the node is reachable only through its agent.
	relayed bool
	// outlivedSuspicion means that the node has shown a sign of life during this suspicion, which therefore says nothing
	// about the machine.
	outlivedSuspicion bool
	// lostTogether counts the nodes that fell silent at about the same time, including this one. remaining counts those
	// that are alive. Both are incomplete while surveying is set.
	lostTogether, remaining int
	surveying               bool
	// held means that this master's link is down, or that it or the network has only just returned.
	held bool
	// withdrawn means that this master has withdrawn the node's pods.
	withdrawn bool

	// status is nil until it has been read.
	status *admin.NodeStatus
	// leaseIdleFor is how long this master has seen the Lease unchanged while Kubernetes was available.
	leaseIdleFor time.Duration
}

// isMassLoss reports whether so many nodes are lost that the network is the likelier cause.
func (o observation) isMassLoss() bool { return o.lostTogether > 1 && o.lostTogether >= o.remaining }

func (o observation) hasMissedRenewals(count int) bool {
	return o.leaseIdleFor >= time.Duration(count)*max(o.status.RenewInterval, minRenewInterval)+renewSlack
}

// mayBeBooting reports whether the node may only be slower to start than this master. That doubt ends when Kubernetes's
// own grace period has passed too.
func (o observation) mayBeBooting() bool {
	isOverdue := o.status.Unreachable && o.silentFor >= bootGrace
	return !o.wasOnline && !o.status.MarkedLost && !isOverdue
}

// action is the next step for a silent node.
type action string

const (
	actionIgnore   action = "ignore"   // the node is expected back
	actionSuspend  action = "suspend"  // too many nodes are lost
	actionRead     action = "read"     // read the node's status, and decide again
	actionWait     action = "wait"     // the evidence is insufficient so far
	actionReport   action = "report"   // leave the node to Kubernetes, and report its stateful pods
	actionWithdraw action = "withdraw" // stop the traffic to its pods
	actionMark     action = "mark"     // mark the Node and all its pods as not ready
	actionEvict    action = "evict"    // evict its stateless pods, and report the stateful ones
)

// decide returns the next step for a node.
func decide(o observation) action {
	switch {
	case o.restarting && o.silentFor < restartGrace:
		return actionIgnore
	case o.restarting:
		return actionReport
	case o.isMassLoss():
		return actionSuspend
	case o.held:
		return actionWait
	case o.status == nil:
		return actionRead
	case o.surveying || o.mayBeBooting():
		return actionWait
	}
	t := directTiming
	if o.relayed {
		t = relayedTiming
	}
	overdue := o.silentFor - o.delay
	// The probes are never the only evidence. The second piece is the suspicion if possible, and else a missed renewal.
	isCorroborated := (!o.relayed && !o.outlivedSuspicion) || o.hasMissedRenewals(1)
	// Without the taint, replacements could return to the node.
	isAvoided := o.status.Unreachable && o.status.Tainted
	switch {
	case overdue < t.withdraw || !isCorroborated:
		return actionWait
	case overdue >= t.evict && isAvoided && o.hasMissedRenewals(t.missedRenewals):
		return actionEvict
	case overdue >= t.mark && !o.status.Unreachable:
		return actionMark
	case !o.withdrawn:
		return actionWithdraw
	}
	return actionWait
}

// isWrite reports whether the action changes Kubernetes.
func (a action) isWrite() bool { return a == actionWithdraw || a == actionMark || a == actionEvict }
