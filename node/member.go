package node

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller/configuration"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/disk"
	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/merge"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/controller/osupgrade"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/controller/tiebreaker"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// siteMember is this node's life in a site.
type siteMember struct {
	agent  *Agent
	ledger *ledger.Ledger
	// begun is when this node joined or came back, on the monotonic clock.
	begun time.Time
	watch *site.Watcher
	// company is who belongs to the site.
	company *network.Company
	// gossip is where this node is seen with the others of its site; nil before.
	gossip atomic.Pointer[membership.Membership]

	// Those that others ask.
	coordinator   *coordinator.Coordinator
	secrets       *member.Secrets
	turns         *restart.Turns
	k3s           *kubernetes.Kubernetes
	reboot        *restart.Reboot
	rollout       *osupgrade.Rollout
	configuration *configuration.Configuration
	confirmation  *kubernetes.Confirmation
	generation    *recovery.Generation
	meeting       *merge.Meeting
	third         *tiebreaker.ThirdVote
	copies        *kubernetes.Copies
	images        *imageshare.Images
	given         *imageshare.Members
	offer         *imageshare.Offer
	neighbours    *disk.Neighbours

	successions chan succession
	over        chan struct{} // closed when no succession is taken any more
}

// live works in the site until ctx ends, or until the ledger was handed to a succession: then what is on the disk
// is to be opened anew.
func (m *siteMember) live(ctx context.Context) (err error) {
	a, l := m.agent, m.ledger
	m.begun, m.successions, m.over = time.Now(), make(chan succession), make(chan struct{})
	m.watch = site.NewWatcher(a.identity.ID(), l, a.sayings, m.gossip.Load, a.opts.Config.UsesMesh())
	m.company = &network.Company{Self: a.identity.ID(), View: l.View}
	controllers := m.controllers()
	a.member.Store(m)
	defer m.third.Close()
	defer func() { err = errors.Join(err, l.Close()) }()
	a.enter(api.PhaseJoining, "")
	if damage, was := l.Corruption(); was {
		a.events.add("damaged", damage.File+" is set aside and fetched again", damage.Reason)
	}
	if err := network.KeepID(a.opts.StateDir, a.opts.Config.P2P.NetworkID); err != nil {
		a.log.Error("a change of network_id would go unnoticed", "error", err)
	}
	// A founder that was away may still ask how the founding ended.
	var damage *durable.CorruptError
	switch err := a.setFounding(founding.Config{Alive: a.alive}); {
	case errors.As(err, &damage): // a member takes part in no other founding
		a.damage.note(damage, "a founder of this site that was away cannot ask this node how the founding ended")
	case err != nil:
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	var reconcilers sync.WaitGroup
	defer reconcilers.Wait()
	defer cancel()
	a.forward(ctx, l.Changed)
	for _, r := range controllers {
		a.loop.start(ctx, &reconcilers, r)
	}
	defer close(m.over)
	select {
	case <-ctx.Done():
		return nil
	case next := <-m.successions:
		cancel()
		reconcilers.Wait()
		err := l.Close()
		if err == nil {
			err = next.do(a.ledgerConfig)
		}
		if err != nil {
			a.log.Error("the ledger stays as it was", "error", err)
		}
		next.done <- err
		return nil
	}
}

// founded tells whether the site exists: its record is the first decision.
func (m *siteMember) founded() bool {
	_, ok := m.ledger.View().Get(roles.KeyGenesis)
	return ok
}

// greet tells the others to which site this node belongs. One that has ended is in nobody's way any more.
func (m *siteMember) greet() {
	var greeting p2p.PeerInfo
	if _, over := m.meeting.Ended(); !over {
		own := m.ledger.Site()
		greeting = p2p.PeerInfo{Site: own.ID, Generation: own.Generation}
	}
	m.agent.host.SetInfo(greeting)
}

func (m *siteMember) self() roles.NodeID { return site.NodeID(m.agent.identity.ID()) }

// phase derives this node's phase from what it has and what it waits for.
func (m *siteMember) phase(_ context.Context, s *site.Snapshot) ([]string, error) {
	a := m.agent
	address, role := s.State.Addresses[s.Self], s.State.Roles[s.Self]
	var waiting []string
	switch {
	case roles.IsRemoved(s.View, s.Self):
		a.enter(api.PhaseBlocked, kubernetes.RemovedSentence)
	case roles.IsRevoked(s.View, s.Self):
		a.enter(api.PhaseBlocked, "this node was revoked")
	case !s.IsFounded() || !address.IsValid() || role == roles.None:
		if s.IsFounded() {
			for _, sentence := range planner.Explain(s.InputSince(m.begun, time.Now()), s.Self) {
				waiting = append(waiting, api.WithNodeSubject(sentence))
			}
		}
		a.enter(api.PhaseJoining, "")
	case !a.mesh.Carries(address):
		a.enter(api.PhaseConnecting, "")
	case !s.State.Policy.Kubernetes:
		a.enter(api.PhaseRunning, "")
	case kubernetesReady(a.distro.State(), role):
		a.enter(api.PhaseRunning, a.distro.State().Warning)
	default:
		why := a.distro.State().Waiting
		if s.EtcdFull {
			why = etcdFull
		}
		if m.k3s.WasReady() {
			a.enter(api.PhaseUnready, why)
		} else {
			a.enter(api.PhaseInstalling, why)
		}
	}
	return waiting, nil
}

func (m *siteMember) name(id roles.NodeID) string { return site.NameOf(id, m.agent.nameOf) }
