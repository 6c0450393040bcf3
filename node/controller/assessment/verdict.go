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

// healthyFor is how long a node must have been healthy without a break. What ends
// again and again is healthy for moments.
const healthyFor = 20 * time.Second

// namesPatience is for how long names must not resolve before the image is to blame. Other machines ask their resolvers
// every ten minutes: until they do, they say that names resolve though the site's Internet is gone.
const namesPatience = 15 * time.Minute

// Observation is what a node sees of itself and of the others, in terms of who
// is to blame.
type Observation struct {
	// StateProblem says why this node's own state cannot be read; empty: it can.
	StateProblem string
	// Unread is set until this node knows whether it is in a site.
	Unread bool
	// Member is set in a site that is founded; Kubernetes while the site runs it.
	Member, Kubernetes bool
	// Role is what the site decided for this node, none if nothing yet.
	Role roles.Role
	// Connected is set while the mesh carries this node's address.
	Connected bool
	// Unlinked is set while the machine has no network card, and a site that is not it
	// alone: the image lacks the driver.
	Unlinked bool
	// Unheard is set while no other node was heard since the machine restarted into this
	// image in its turn, which another node had given it.
	Unheard bool
	// NoNames says that names resolved on this machine before, and do on others.
	NoNames string
	// Held says what K3s is not started yet for, which is not its own. NoCopy: that is room for a copy of its datastore,
	// which the image before does not need.
	Held   string
	NoCopy bool
	// GivesWay is set while K3s is held because it does not fit that of the masters, whose image comes first.
	GivesWay bool
	// Failed says why K3s cannot be started on this node.
	Failed string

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
	// AllTry is set while a majority of the masters is seen, none serves, and each tries
	// an image, as after a power cut during an upgrade.
	AllTry bool
	// OthersServing are the other masters that are seen and serve the API.
	OthersServing int
	// APIReachable is set while an API server of another master answers this node.
	APIReachable bool
	// OthersReady are the other workers that are seen and Ready: the API is within
	// their reach.
	OthersReady int

	// Check says what fails of the owner's own check; empty: nothing, or the node is not well enough to be asked.
	Check string
}

// Condition is how a node does at one moment.
type Condition int

const (
	Well    Condition = iota // in its role
	Ill                      // by something of its own
	Excused                  // others are to blame, or nobody can tell
)

// Condition says how the node does, and why in a sentence.
func (o Observation) Condition() (Condition, string) {
	c, why := o.ofNode()
	if c == Well && o.Check != "" {
		return Ill, "the node is healthy, and its own check fails: " + o.Check
	}
	return c, why
}

// ofNode is the condition without the owner's own check.
func (o Observation) ofNode() (Condition, string) {
	switch {
	case o.StateProblem != "":
		return Ill, "this node's state cannot be read: " + o.StateProblem
	case o.Unread:
		return Excused, "the agent has yet to read whether this node is in a site"
	case o.Unlinked:
		return Ill, "this machine has no network card that works under this image"
	case o.Unheard && o.Failed == "":
		return Excused, "no other node was heard since this machine restarted into the image"
	case o.NoNames != "":
		return Ill, o.NoNames
	case !o.Member || !o.Kubernetes || o.Role == roles.None:
		return Well, "the agent runs and reads its state"
	case !o.Connected:
		return Excused, "the mesh does not carry this node's address yet"
	case o.GivesWay: // an image on trial could not be replaced
		return Well, "the node is healthy, and takes the masters' image before it starts K3s"
	case o.Held != "":
		return Excused, o.Held
	case o.Failed != "":
		return Ill, "K3s cannot be started: " + o.Failed
	case !o.Running:
		return o.blame("this node's K3s does not run")
	case !o.Kubelet:
		return o.blame("this node's K3s runs, and its kubelet does not")
	case !o.NodeReady || o.Role.IsMaster() && !o.Serving:
		return Excused, "K3s and kubelet run, and nobody can tell whose fault the rest is: " + o.Waiting
	}
	return Well, "the node is healthy in its role"
}

// siteDown tells whether no other node is known to have what this one lacks.
func (o Observation) siteDown() bool {
	return (o.Role == roles.Worker || o.Masters > 1) && o.OthersServing == 0 && o.OthersReady == 0
}

// blame says whether something of this node's that is dead can be dead because
// of others. K3s starts no kubelet before it has an API server, and may end when
// it finds none, or no majority of etcd.
func (o Observation) blame(dead string) (Condition, string) {
	if o.EtcdFull {
		return Excused, dead + ", and etcd is full: nothing can be written to Kubernetes"
	}
	if o.Role.IsMaster() {
		switch {
		case o.OthersServing > 0:
			return Ill, dead + " while another master serves"
		case o.AllTry && !o.ExternalDB:
			return Ill, dead + ", nor does that of the other masters in sight, which all try an image"
		case o.ExternalDB:
			return Excused, dead + ", and no other master serves: the datastore may be out of reach for all"
		case o.Masters > 1:
			return Excused, dead + ", and no other master serves: etcd may lack its majority"
		}
		return Ill, dead + ", and it is the only master"
	}
	switch {
	case o.APIReachable:
		return Ill, dead + " though an API server answers this node"
	case o.OthersReady > 0 && o.OthersServing > 0: // any token holder can run a worker that claims to be Ready
		return Ill, dead + ": no API server answers this node, and other workers reach one"
	}
	return Excused, dead + ": no API server answers, and no other worker is known to reach one"
}

// judgement is one over time, on a clock of the caller's that never goes
// back. The zero value is the beginning of one.
//
// Health counts without a break. Illness adds up: an API server that answers a
// busy site now and then would else save an image for ever whose K3s is dead all
// the time. What nobody can tell about takes as much away again, so that after an
// outage of others a node has its own time.
type judgement struct {
	begun     bool
	Condition Condition     // at the last look
	looked    time.Duration // when that was
	well, ill time.Duration
	excused   time.Duration // by a site that was down, since something of this node's own was dead
}

// observe adds a look at the node and judges. The time between two looks counts
// if both saw the same.
func (t *judgement) observe(now time.Duration, o Observation, deadline time.Duration) (api.Verdict, string) {
	c, why := o.Condition()
	var passed time.Duration
	if t.begun && c == t.Condition {
		passed = now - t.looked
	}
	t.begun, t.Condition, t.looked = true, c, now
	if o.NoNames != "" {
		deadline = max(deadline, namesPatience)
	}
	switch c {
	case Well:
		t.well, t.ill = t.well+passed, 0
	case Ill:
		t.well, t.ill, t.excused = 0, t.ill+passed, 0
	case Excused:
		t.well, t.ill = 0, max(0, t.ill-passed)
		if o.siteDown() || o.NoCopy {
			t.excused += passed
		}
	}
	switch {
	case c == Well && t.well >= healthyFor:
		return api.VerdictGood, why
	case c == Well:
		return api.VerdictUndecided, fmt.Sprintf("%s for %s, and must be for %s",
			why, t.well.Round(time.Second), healthyFor)
	case c == Ill && t.ill >= deadline:
		return api.VerdictBad, fmt.Sprintf("%s, for %s", why, t.ill.Round(time.Second))
	case c == Ill:
		return api.VerdictUndecided, fmt.Sprintf("%s, for %s; the image is bad after %s of it",
			why, t.ill.Round(time.Second), deadline)
	case c == Excused && (o.Unheard || o.NoCopy) && t.excused >= deadline:
		// Not the image's fault, or not beyond doubt. But the machine is of use with the one before.
		return api.VerdictBad, fmt.Sprintf("%s, for %s", why, t.excused.Round(time.Second))
	}
	return api.VerdictUndecided, why
}
