package network

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

const (
	// dnsProbeInterval is the normal time between two probes, and dnsRetryInterval applies while the resolver is lost.
	// A probe costs less than 1 kB.
	dnsProbeInterval = 10 * time.Minute
	dnsRetryInterval = time.Minute
	dnsProbeTimeout  = 10 * time.Second
)

// ResolverMonitor probes the machine's DNS resolver, and reports when it stops working. It remembers whether the
// resolver worked before the running image.
type ResolverMonitor struct {
	// Path is a marker file that exists if the last probe succeeded. It is not removed while an image is on trial.
	Path string
	// Probe reports whether the machine's resolver responds.
	Probe func(context.Context) bool

	lastProbe time.Time
	resolves  bool        // the last probe succeeded
	lost      atomic.Bool // an earlier probe succeeded, but the last one failed
}

// Reconcile implements [controller.Reconciler].
func (r *ResolverMonitor) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	own, _ := s.Facts(s.Self)
	err := r.probeIfDue(ctx, hasImageOnTrial(own))
	resolves := r.resolves
	return controller.Result{Conditions: r.Failure(s).List(), Facts: func(f *site.Facts) { f.ResolverUp = resolves }}, err
}

// probeIfDue probes the resolver if the interval has passed.
func (r *ResolverMonitor) probeIfDue(ctx context.Context, onTrial bool) error {
	interval := dnsProbeInterval
	if r.lost.Load() {
		interval = dnsRetryInterval
	}
	if !r.lastProbe.IsZero() && time.Since(r.lastProbe) < interval {
		return nil
	}
	r.lastProbe = time.Now()
	_, err := os.Stat(r.Path)
	resolves, recorded := r.Probe(ctx), err == nil
	hasResolved := r.lost.Load() || r.resolves || recorded
	r.resolves = resolves
	r.lost.Store(hasResolved && !resolves)
	switch {
	case resolves && !recorded:
		err = durable.WriteFile(r.Path, nil, 0o600)
	case !resolves && recorded && !onTrial:
		err = os.Remove(r.Path)
	default:
		return nil
	}
	if err != nil {
		return fmt.Errorf("save the DNS resolver's status: %w", err)
	}
	return nil
}

// Failure returns a condition if this machine has lost its resolver while other nodes on its LAN still have theirs. If
// none of them resolves names, the LAN is offline, which is no fault of this node. Nodes on other LANs are ignored.
func (r *ResolverMonitor) Failure(s *site.Snapshot) condition.Condition {
	if !r.lost.Load() {
		return condition.Condition{}
	}
	peer, resolves := workingPeer(peersOnLAN(s), func(p lanPeer) bool { return p.ResolverUp })
	if !resolves {
		return condition.Condition{}
	}
	return condition.DNSResolutionLost.New("peer", peer)
}

// lanPeer is another node on this node's LAN.
type lanPeer struct {
	site.Facts
	id       roles.NodeID
	isMaster bool
}

// peersOnLAN returns those that are online.
func peersOnLAN(s *site.Snapshot) (peers []lanPeer) {
	own, _ := s.Facts(s.Self)
	for _, other := range s.Others {
		id := site.NodeID(other)
		if f, alive := s.LiveFacts(id); alive && shareLAN(own, f) {
			peers = append(peers, lanPeer{f, id, s.State.Roles[id].IsMaster()})
		}
	}
	return peers
}

// workingPeer reports whether a part of the uplink works on a LAN with these other nodes, and names one of them. The
// result can roll back an image or a configuration, and a worker may be stolen. So workers are considered only on a LAN
// without another master, and only if all of them agree.
func workingPeer(peers []lanPeer, works func(lanPeer) bool) (node roles.NodeID, found bool) {
	for _, p := range peers {
		if p.isMaster && works(p) {
			return p.id, true
		}
	}
	if len(peers) == 0 || slices.ContainsFunc(peers, func(p lanPeer) bool { return !works(p) }) {
		return "", false
	}
	return peers[0].id, true
}

func shareLAN(a, b site.Facts) bool {
	return slices.ContainsFunc(a.LANs, func(lan netip.Prefix) bool {
		return lan.Contains(a.VPN.Underlay) && lan.Contains(b.VPN.Underlay)
	})
}

// ProbeResolver reports whether this machine's resolver responds to a query for a random, nonexistent name. Any other
// name could come from the local cache: systemd-resolved serves it for two hours after the uplink fails, but not on a
// machine that has just rebooted into a new image.
func ProbeResolver(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, dnsProbeTimeout)
	defer cancel()
	_, err := net.DefaultResolver.LookupNS(ctx, strings.ToLower(rand.Text())+".root-servers.net.")
	var dnsErr *net.DNSError
	return err == nil || (errors.As(err, &dnsErr) && dnsErr.IsNotFound)
}
