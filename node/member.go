package node

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/application"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/controller/configuration"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/fetcher"
	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/merge"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/controller/osupgrade"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/controller/shutdown"
	"github.com/muster-edge/muster/node/controller/tiebreaker"
	"github.com/muster-edge/muster/node/controller/vip"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// siteMember holds the state and controllers of this node while it is a member of a site.
type siteMember struct {
	agent  *Agent
	ledger *ledger.Ledger
	// startedAt is when this node joined or rejoined the site, on the monotonic clock.
	startedAt time.Time
	watch     *site.Watcher
	members   *network.MemberSet
	// quorumLostAt is zero while there is quorum. Only the fact publisher uses it.
	quorumLostAt time.Time
	// gossip is the site's gossip pool, or nil until this node has joined it.
	gossip atomic.Pointer[membership.Membership]

	// Controllers that other components call.
	secrets       *member.Secrets
	restart       *restart.Controller
	shutdown      *shutdown.Controller
	k3s           *kubernetes.Controller
	nodeMetadata  *kubernetes.NodeMetadata
	vip           *vip.Controller
	policies      *coordinator.AdmissionPolicies
	drainer       *kubernetes.NodeDrainer
	k3sRestarter  *kubernetes.Restarter
	osUpgrade     *osupgrade.Controller
	configuration *configuration.Controller
	application   *application.Controller
	startupGate   *kubernetes.StartupGate
	generation    *recovery.Follower
	conflicts     *merge.ConflictResolver
	tiebreaker    *tiebreaker.Controller
	witness       *tiebreaker.WitnessLocator
	fetcher       *fetcher.Fetcher
	imageProxy    *imageshare.Proxy
	health        *checks.Monitor

	reopenRequests chan reopenRequest
	done           chan struct{} // closed when reopen requests are no longer accepted
}

// run runs the member's controllers until ctx is cancelled or a reopen request has been handled. In the latter case,
// the caller must reopen the ledger.
func (m *siteMember) run(ctx context.Context) (err error) {
	a, l := m.agent, m.ledger
	m.startedAt, m.reopenRequests, m.done = time.Now(), make(chan reopenRequest), make(chan struct{})
	m.watch = site.NewWatcher(a.identity.ID(), l, a.factCache, &m.gossip, a.opts.Config.UsesMesh())
	m.members = &network.MemberSet{Self: a.identity.ID(), Ledger: l}
	controllers := m.controllers()
	a.member.Store(m)
	a.markSiteLoaded()
	defer func() { err = errors.Join(err, l.Close()) }()
	a.setPhase(api.PhaseJoining, condition.Condition{})
	if err := network.SaveID(a.opts.StateDir, a.opts.Config.P2P.NetworkID); err != nil {
		a.log.Error("cannot save network_id; a change to it will not be detected", "error", err)
	}
	// An initial member that was offline may still ask for the outcome of the bootstrap.
	if err := a.resetFounding(founding.Config{Alive: a.alivePeers}); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	a.forward(ctx, l.Changed)
	a.loop.Start(ctx, &running, m.watch, controllers...)
	running.Go(func() { m.vip.Run(ctx) })
	running.Go(func() { m.health.Run(ctx) })
	defer close(m.done)
	select {
	case <-ctx.Done():
		return nil
	case next := <-m.reopenRequests:
		cancel()
		running.Wait()
		err := l.Close()
		if err == nil {
			err = next.mutate(a.ledgerConfig)
		}
		if err != nil {
			a.log.Error("cannot switch ledgers; keeping the current one", "error", err)
		}
		next.done <- err
		return nil
	}
}

// isFounded reports whether the genesis record, the ledger's first entry, is committed.
func (m *siteMember) isFounded() bool {
	_, ok := m.ledger.View().Get(roles.KeyGenesis)
	return ok
}

// AdvertiseSite advertises this node's site to its peers. A site that was merged into another is not advertised, so it
// causes no further conflict.
func (m *siteMember) AdvertiseSite() {
	var info p2p.PeerInfo
	if _, merged := m.conflicts.Merged(); !merged {
		own := m.ledger.Site()
		info = p2p.PeerInfo{Site: own.ID, Generation: own.Generation}
	}
	m.agent.host.SetInfo(info)
}

func (m *siteMember) self() roles.NodeID { return site.NodeID(m.agent.identity.ID()) }

// derivePhase derives the node's phase from its role, its mesh address and the state of K3s.
func derivePhase(_ context.Context, m *siteMember, s *site.Snapshot) (controller.Result, error) {
	phase, reason := m.phase(s)
	m.agent.setPhase(phase, reason)
	awaitsCNI := phase == api.PhaseInstalling && reason.Code == condition.CNIMissing && !s.HasHadCNI()
	result := controller.Result{Facts: func(f *site.Facts) { f.Kubernetes.AwaitsFirstCNI = awaitsCNI }}
	if phase == api.PhaseJoining && s.IsFounded() {
		result.Conditions = planner.Explain(s.InputSince(m.startedAt, time.Now()), s.Self)
	}
	return result, nil
}

func (m *siteMember) phase(s *site.Snapshot) (api.Phase, condition.Condition) {
	var none condition.Condition
	a := m.agent
	address, role, k3s := s.State.Addresses[s.Self], s.State.Roles[s.Self], a.distro.State()
	switch {
	case roles.IsRemoved(s.View, s.Self):
		return api.PhaseBlocked, condition.NodeRemoved.New()
	case roles.IsRevoked(s.View, s.Self):
		return api.PhaseBlocked, network.OwnRevocation(s)
	case !s.IsFounded() || !address.IsValid() || role == roles.None:
		return api.PhaseJoining, none
	case !a.mesh.HasAddress(address):
		return api.PhaseConnecting, none
	case !s.State.Policy.Kubernetes:
		return api.PhaseRunning, none
	case isKubernetesReady(k3s, role):
		return api.PhaseRunning, k3s.Degraded
	}
	reason := k3s.Unready
	if s.IsEtcdFull() {
		reason = condition.EtcdFull.New()
	}
	if m.k3s.WasReady() {
		return api.PhaseUnready, reason
	}
	return api.PhaseInstalling, reason
}
