package assessment

import (
	"context"
	"net"
	"net/url"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Sight is what a member knows of itself when its image is judged.
type Sight struct {
	Site *site.Snapshot
	// Connected: the mesh carries this node's address. Heard: another node was seen since the agent started.
	Connected, Heard bool
	// NoNames says that the machine has lost its resolver.
	NoNames string
	// Age is for how long the agent has worked in the site.
	Age time.Duration

	K3s k3s.State
	// Held and Failed are what came of the last look at K3s (Observation).
	Held, Failed string
	NoCopy       bool
}

// importPatience is for K3s to read images; one that still does may begin again and again.
const importPatience = time.Hour

// See returns what the verdict needs to know of a member and of the others.
func (j *Judge) See(ctx context.Context, in Sight) Observation {
	s := in.Site
	o := Observation{
		Member: true, Kubernetes: s.State.Policy.Kubernetes, Role: s.State.Roles[s.Self],
		Connected: in.Connected, EtcdFull: s.EtcdFull, ExternalDB: s.State.Policy.ExternalDB != "",
		NoNames: in.NoNames,
		// A node that hears others has a network card, even if Linux shows no device of it, as between namespaces.
		Unlinked: !in.Heard && !s.IsSingleNode() && !hasCard(),
	}
	for _, role := range s.State.Roles {
		if role.IsMaster() {
			o.Masters++
		}
	}
	inItsTurn := j.Inventory().IsRunning(s.LeasedImage(s.Self))
	o.Unheard = (o.Masters > 1 || o.Role == roles.Worker) && !in.Heard && inItsTurn
	if !o.Kubernetes || o.Role == roles.None {
		return o
	}
	o.Held, o.Failed, o.NoCopy = in.Held, in.Failed, in.NoCopy
	o.GivesWay = o.Held != "" && !in.K3s.Running &&
		rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self)).Step == rollout.CatchingUp
	o.Serving, o.NodeReady, o.Waiting = in.K3s.Serving, in.K3s.NodeReady, in.K3s.Waiting
	o.Running = in.K3s.Running && !in.K3s.Failing // the next end is seconds away
	o.Kubelet = o.NodeReady || o.Running && k3s.AskKubelet(ctx) == nil
	if o.Running && !o.Kubelet && o.Held == "" {
		switch {
		case in.Age < in.K3s.Datastore.RewriteTime:
			o.Held = "K3s may still be compacting its datastore, which it does before it starts the kubelet"
		case in.Age < importPatience && k3s.Imports():
			o.Held = "K3s reads images from this machine's disk before it starts its kubelet"
		}
	}
	o.lookAtOthers(s)
	if !o.Running || !o.Kubelet { // else nobody is blamed
		if server := s.LiveServer(); server != "" {
			o.APIReachable = listens(ctx, server)
		}
	}
	return o
}

// hasCard tells whether Linux shows a network card.
func hasCard() bool {
	cards, _ := filepath.Glob("/sys/class/net/*/device") // the pattern is right
	return len(cards) > 0
}

// lookAtOthers says how the others do, as far as this node sees them.
func (o *Observation) lookAtOthers(s *site.Snapshot) {
	trying, seen := 1, 1 // masters, this node included
	for id, role := range s.State.Roles {
		f, heard := s.LiveFacts(id)
		if id == s.Self || !heard {
			continue
		}
		switch {
		case role.IsMaster():
			seen++
			if f.Verdict == api.VerdictUndecided || f.Verdict == api.VerdictBad {
				trying++
			}
			if f.Kubernetes.Serving {
				o.OthersServing++
			}
		case role == roles.Worker && f.Kubernetes.NodeReady:
			o.OthersReady++
		}
	}
	o.AllTry = o.Masters > 1 && o.OthersServing == 0 && trying == seen && seen > o.Masters/2
}

// probeTimeout bounds one question to an API server.
const probeTimeout = 2 * time.Second

// listens tells whether something answers at the URL of an API server that says of itself that it serves.
func listens(ctx context.Context, server string) bool {
	u, err := url.Parse(server)
	if err != nil {
		return false
	}
	d := net.Dialer{Timeout: probeTimeout}
	c, err := d.DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return false
	}
	_ = c.Close() // nothing was said
	return true
}
