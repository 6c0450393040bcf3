package assessment

import (
	"fmt"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// Whether an image is good is judged by what this node sees of itself and of
// the others (docs/OS.md, history S23). A verdict of bad reboots the machine and
// in the end takes the image away from it, so nobody else's illness may lead to
// it: what others could be to blame for is undecided.

// minHealthyDuration is how long a node must have been healthy without a break. What ends
// again and again is healthy for moments.
const minHealthyDuration = 20 * time.Second

// dnsFailureTimeout is for how long names must not resolve before the image is to blame. Other machines ask their resolvers
// every ten minutes: until they do, they say that names resolve though the site's Internet is gone.
const dnsFailureTimeout = 15 * time.Minute

// Observation is what a node sees of itself and of the others, in terms of who
// is to blame.
type Observation struct {
	// StateError says why this node's own state cannot be read; empty: it can.
	StateError string
	// Loading is set until this node knows whether it is in a site.
	Loading bool
	// Member is set in a site that is founded; Kubernetes while the site runs it.
	Member, Kubernetes bool
	// Role is what the site decided for this node, none if nothing yet.
	Role roles.Role
	// Connected is set while the mesh carries this node's address.
	Connected bool
	// NoNIC is set while the machine has no network card, and a site that is not it
	// alone: the image lacks the driver.
	NoNIC bool
	// Isolated is set while no other node was heard since the machine restarted into this
	// image in its turn, which another node had given it.
	Isolated bool
	// DNSFailure says that names resolved on this machine before, and do on others.
	DNSFailure string
	// BlockedReason says what K3s is not started yet for, which is not its own. NoBackupSpace: that is room for a copy of its datastore,
	// which the image before does not need.
	BlockedReason string
	NoBackupSpace bool
	// AwaitingUpgrade is set while K3s is held because it does not fit that of the masters, whose image comes first.
	AwaitingUpgrade bool
	// StartError says why K3s cannot be started on this node.
	StartError string

	// Running is set while the K3s process lives, Kubelet while this node's kubelet
	// answers, Serving while this node's API server does; NodeReady is the Node's.
	Running, Kubelet, Serving, NodeReady bool
	// Waiting is what the driver says of K3s.
	Waiting string

	// EtcdFull is set while Kubernetes's datastore takes no writes, without which K3s may not start.
	EtcdFull bool
	// Masters is how many masters the site has, this one included; ExternalDB is
	// set when they keep their data somewhere else.
	Masters    int
	ExternalDB bool
	// AllMastersOnTrial is set while a majority of the masters is seen, none serves, and each tries
	// an image, as after a power cut during an upgrade.
	AllMastersOnTrial bool
	// OthersServing are the other masters that are seen and serve the API.
	OthersServing int
	// APIReachable is set while an API server of another master answers this node.
	APIReachable bool
	// OthersReady are the other workers that are seen and Ready: the API is within
	// their reach.
	OthersReady int

	// CheckFailure says what fails of the owner's own check; empty: nothing, or the node is not well enough to be asked.
	CheckFailure string
}

// Health is how a node does at one moment.
type Health int

const (
	Healthy      Health = iota // in its role
	Unhealthy                  // by something of its own
	Inconclusive               // others are to blame, or nobody can tell
)

// Health says how the node does, and why in a sentence.
func (o Observation) Health() (Health, string) {
	c, reason := o.nodeHealth()
	if c == Healthy && o.CheckFailure != "" {
		return Unhealthy, "the node is healthy, and its own check fails: " + o.CheckFailure
	}
	return c, reason
}

// nodeHealth is the condition without the owner's own check.
func (o Observation) nodeHealth() (Health, string) {
	switch {
	case o.StateError != "":
		return Unhealthy, "this node's state cannot be read: " + o.StateError
	case o.Loading:
		return Inconclusive, "the agent has yet to read whether this node is in a site"
	case o.NoNIC:
		return Unhealthy, "this machine has no network card that works under this image"
	case o.Isolated && o.StartError == "":
		return Inconclusive, "no other node was heard since this machine restarted into the image"
	case o.DNSFailure != "":
		return Unhealthy, o.DNSFailure
	case !o.Member || !o.Kubernetes || o.Role == roles.None:
		return Healthy, "the agent runs and reads its state"
	case !o.Connected:
		return Inconclusive, "the mesh does not carry this node's address yet"
	case o.AwaitingUpgrade: // an image on trial could not be replaced
		return Healthy, "the node is healthy, and takes the masters' image before it starts K3s"
	case o.BlockedReason != "":
		return Inconclusive, o.BlockedReason
	case o.StartError != "":
		return Unhealthy, "K3s cannot be started: " + o.StartError
	case !o.Running:
		return o.attributeFailure("this node's K3s does not run")
	case !o.Kubelet:
		return o.attributeFailure("this node's K3s runs, and its kubelet does not")
	case !o.NodeReady || o.Role.IsMaster() && !o.Serving:
		return Inconclusive, "K3s and kubelet run, and nobody can tell whose fault the rest is: " + o.Waiting
	}
	return Healthy, "the node is healthy in its role"
}

// isSiteDown tells whether no other node is known to have what this one lacks.
func (o Observation) isSiteDown() bool {
	return (o.Role == roles.Worker || o.Masters > 1) && o.OthersServing == 0 && o.OthersReady == 0
}

// attributeFailure says whether something of this node's that is dead can be dead because
// of others. K3s starts no kubelet before it has an API server, and may end when
// it finds none, or no majority of etcd.
func (o Observation) attributeFailure(failure string) (Health, string) {
	if o.EtcdFull {
		return Inconclusive, failure + ", and etcd is full: nothing can be written to Kubernetes"
	}
	if o.Role.IsMaster() {
		switch {
		case o.OthersServing > 0:
			return Unhealthy, failure + " while another master serves"
		case o.AllMastersOnTrial && !o.ExternalDB:
			return Unhealthy, failure + ", nor does that of the other masters in sight, which all try an image"
		case o.ExternalDB:
			return Inconclusive, failure + ", and no other master serves: the datastore may be out of reach for all"
		case o.Masters > 1:
			return Inconclusive, failure + ", and no other master serves: etcd may lack its majority"
		}
		return Unhealthy, failure + ", and it is the only master"
	}
	switch {
	case o.APIReachable:
		return Unhealthy, failure + " though an API server answers this node"
	case o.OthersReady > 0 && o.OthersServing > 0: // any token holder can run a worker that claims to be Ready
		return Unhealthy, failure + ": no API server answers this node, and other workers reach one"
	}
	return Inconclusive, failure + ": no API server answers, and no other worker is known to reach one"
}

// healthTracker is one over time, on a clock of the caller's that never goes
// back. The zero value is the beginning of one.
//
// Health counts without a break. Illness adds up: an API server that answers a
// busy site now and then would else save an image for ever whose K3s is dead all
// the time. What nobody can tell about takes as much away again, so that after an
// outage of others a node has its own time.
type healthTracker struct {
	started            bool
	health             Health        // at the last look
	observedAt         time.Duration // when that was
	healthy, unhealthy time.Duration
	inconclusive       time.Duration // by a site that was down, since something of this node's own was dead
}

// observe adds a look at the node and judges. The time between two looks counts
// if both saw the same.
func (t *healthTracker) observe(now time.Duration, o Observation, deadline time.Duration) (api.Verdict, string) {
	c, reason := o.Health()
	var elapsed time.Duration
	if t.started && c == t.health {
		elapsed = now - t.observedAt
	}
	t.started, t.health, t.observedAt = true, c, now
	if o.DNSFailure != "" {
		deadline = max(deadline, dnsFailureTimeout)
	}
	switch c {
	case Healthy:
		t.healthy, t.unhealthy = t.healthy+elapsed, 0
	case Unhealthy:
		t.healthy, t.unhealthy, t.inconclusive = 0, t.unhealthy+elapsed, 0
	case Inconclusive:
		t.healthy, t.unhealthy = 0, max(0, t.unhealthy-elapsed)
		if o.isSiteDown() || o.NoBackupSpace {
			t.inconclusive += elapsed
		}
	}
	switch {
	case c == Healthy && t.healthy >= minHealthyDuration:
		return api.VerdictGood, reason
	case c == Healthy:
		return api.VerdictUndecided, fmt.Sprintf("%s for %s, and must be for %s",
			reason, t.healthy.Round(time.Second), minHealthyDuration)
	case c == Unhealthy && t.unhealthy >= deadline:
		return api.VerdictBad, fmt.Sprintf("%s, for %s", reason, t.unhealthy.Round(time.Second))
	case c == Unhealthy:
		return api.VerdictUndecided, fmt.Sprintf("%s, for %s; the image is bad after %s of it",
			reason, t.unhealthy.Round(time.Second), deadline)
	case c == Inconclusive && (o.Isolated || o.NoBackupSpace) && t.inconclusive >= deadline:
		// Not the image's fault, or not beyond doubt. But the machine is of use with the one before.
		return api.VerdictBad, fmt.Sprintf("%s, for %s", reason, t.inconclusive.Round(time.Second))
	}
	return api.VerdictUndecided, reason
}
