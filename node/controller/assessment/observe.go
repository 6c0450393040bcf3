package assessment

import (
	"context"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// HealthInput is a member's local state, from which an [Observation] is built.
type HealthInput struct {
	Site *site.Snapshot
	// Connected is set if the mesh interface has the node's address. PeerSeen is set if a peer was seen since the agent
	// started.
	Connected, PeerSeen bool
	// HasQuorum is set while the ledger can commit, as far as this node knows.
	HasQuorum bool
	// DNSFailure is set if name resolution has stopped working on this machine.
	DNSFailure condition.Condition
	// Age is how long the agent has been running in the site.
	Age time.Duration

	K3s k3s.State
	// NodeOutdated is set while the Node lacks the configured labels and taints.
	NodeOutdated condition.Condition
	// The remaining fields are the result of the last attempt to start K3s, as in [Observation].
	BlockedReason condition.Condition
	StartError    error
	NoBackupSpace bool
}

// isCutOff reports whether the node has never reached its site, or has lost it again, as it does if the image's firewall
// starts late or its NIC driver hangs. One of two masters that keeps the quorum has only lost the other.
func (in HealthInput) isCutOff() bool {
	hasPeer := slices.ContainsFunc(in.Site.Others, func(id peer.ID) bool { return in.Site.IsOnline(site.NodeID(id)) })
	return !in.PeerSeen || (!hasPeer && !in.HasQuorum)
}

// imageImportTimeout is the time allowed for K3s to import images. A longer import may be restarting in a loop.
const imageImportTimeout = time.Hour

// BuildObservation returns the observation of a member and its peers.
func (a *BootAssessor) BuildObservation(ctx context.Context, in HealthInput) Observation {
	s := in.Site
	o := Observation{
		Member: true, Kubernetes: s.State.Policy.Kubernetes, Role: s.State.Roles[s.Self],
		Connected: in.Connected, EtcdFull: s.IsEtcdFull(), ExternalDB: s.State.Policy.ExternalDB != "",
		DNSFailure: in.DNSFailure, Strategy: s.Settings.Strategy,
		// A node that sees peers has a NIC even if Linux lists no device, as with a link between network namespaces.
		NoNIC: !in.PeerSeen && !s.IsSingleNode() && !hasNIC(),
	}
	for _, role := range s.State.Roles {
		if role.IsMaster() {
			o.Masters++
		}
	}
	holdsLease := a.Inventory().IsRunning(s.LeasedImage(s.Self))
	o.Isolated = o.dependsOnOthers() && in.isCutOff() && holdsLease
	if !o.needsK3s() {
		return o
	}
	o.BlockedReason, o.StartError, o.NoBackupSpace = in.BlockedReason, in.StartError, in.NoBackupSpace
	o.AwaitingUpgrade = !o.BlockedReason.IsZero() && !in.K3s.Running &&
		rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self)).Step == rollout.CatchingUp
	o.Serving, o.NodeReady, o.Waiting = in.K3s.Serving, in.K3s.NodeReady, in.K3s.Unready
	own, _ := s.Facts(s.Self)
	o.AwaitsFirstCNI = own.Kubernetes.AwaitsFirstCNI && in.K3s.LacksOnlyCNI()
	o.NodeOutdated = condition.First(in.K3s.RestartReason, in.NodeOutdated)
	o.HasDiskPressure = in.K3s.HasDiskPressure
	o.Running = in.K3s.Running && !in.K3s.CrashLooping // it will crash again within seconds
	o.Kubelet = o.NodeReady || (o.Running && k3s.ProbeKubelet(ctx) == nil)
	if o.Running && !o.Kubelet && o.BlockedReason.IsZero() {
		switch {
		case in.Age < in.K3s.Datastore.RewriteTime:
			o.BlockedReason = condition.TypeKubernetesNotReady.Pending(
				"K3s may still be compacting its datastore, which it does before it starts the kubelet.")
		case in.Age < imageImportTimeout && k3s.IsImportingImages():
			o.BlockedReason = condition.TypeKubernetesNotReady.Pending(
				"K3s is importing container images from disk, which it does before it starts the kubelet.")
		}
	}
	o.observePeers(s)
	if !o.Running || !o.Kubelet { // otherwise there is no failure to attribute
		if server := s.LiveServer(); server != "" {
			o.APIReachable = isListening(ctx, server)
		}
	}
	return o
}

// hasNIC reports whether Linux lists a network interface that is backed by a device.
func hasNIC() bool {
	interfaces, _ := filepath.Glob("/sys/class/net/*/device") // the pattern is valid
	return len(interfaces) > 0
}

// observePeers fills in the state of the reachable peers.
func (o *Observation) observePeers(s *site.Snapshot) {
	onTrial, seen := 1, 1 // masters, this node included
	for id, role := range s.State.Roles {
		f, alive := s.LiveFacts(id)
		if id == s.Self || !alive {
			continue
		}
		switch {
		case role.IsMaster():
			seen++
			if f.Verdict == api.VerdictUndecided || f.Verdict == api.VerdictBad {
				onTrial++
			}
			if f.Kubernetes.Serving {
				o.OthersServing++
			}
		case role == roles.Worker && f.Kubernetes.NodeReady:
			o.OthersReady++
		}
	}
	seesMajority := o.Masters > 1 && seen > o.Masters/2
	o.AllMastersOnTrial = seesMajority && o.OthersServing == 0 && onTrial == seen
}

// probeTimeout limits one probe of an API server.
const probeTimeout = 2 * time.Second

// isListening reports whether the API server at the given URL accepts TCP connections.
func isListening(ctx context.Context, server string) bool {
	u, err := url.Parse(server)
	if err != nil {
		return false
	}
	d := net.Dialer{Timeout: probeTimeout}
	c, err := d.DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return false
	}
	_ = c.Close() // nothing was written
	return true
}
