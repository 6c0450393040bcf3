package security

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/p2p/memnet"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

var discardLog = slog.New(slog.DiscardHandler)

type stepFunc = func(context.Context, *site.Snapshot) error

// periodic returns a controller that calls step.
func periodic(step stepFunc) controller.Controller {
	reconcile := func(ctx context.Context, step stepFunc, s *site.Snapshot) (controller.Result, error) {
		return controller.Result{}, step(ctx, s)
	}
	return controller.Controller{Reconciler: controller.Func(reconcile, step)}
}

// node is a machine. Its agent runs from start to stop.
type node struct {
	world    *world
	name     string
	dir      string
	identity *identity.Identity
	request  ledger.EnrolmentRequest
	// controllers returns the node's controllers, which run in addition to its ledger and gossip.
	controllers func(*agent) []controller.Controller

	agent atomic.Pointer[agent] // nil while the node is off
	stop  func()

	mu    sync.Mutex
	facts site.Facts // of an honest node; they survive a restart
}

// agent is one run of a node's agent, which lasts as long as its ledger is open.
type agent struct {
	host      *memnet.Host
	ledger    *ledger.Ledger
	store     *facts.Store
	factCache *site.FactCache
	watch     *site.Watcher
	reopen    chan func(ledger.Config) error
}

func (n *node) id() peer.ID { return n.identity.ID() }

func (n *node) nodeID() roles.NodeID { return site.NodeID(n.id()) }

func (n *node) config(host *memnet.Host) ledger.Config {
	return ledger.Config{Dir: filepath.Join(n.dir, "ledger"), Identity: n.identity, Host: host, Log: discardLog}
}

// start opens the node's ledger and runs its agent. It does nothing if the node is already running.
func (n *node) start() {
	if n.stop != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			if err := n.run(ctx); err != nil {
				n.world.violate("%s: %v", n.name, err)
				return
			}
		}
	})
	n.stop = func() { cancel(); running.Wait() }
}

func (n *node) powerOff() {
	if n.stop != nil {
		n.stop()
		n.stop = nil
	}
}

// run runs the agent until ctx is done, or until a controller has the ledger closed in order to switch to another
// ledger generation.
func (n *node) run(ctx context.Context) error {
	a := &agent{host: n.world.net.Host(n.id(), ""), reopen: make(chan func(ledger.Config) error, 1)}
	if n.world.isHonest(n.id()) {
		a.host.Link = siteLink
	}
	var err error
	if a.store, err = facts.Open(filepath.Join(n.dir, "facts"), n.identity); err != nil {
		return err
	}
	if a.ledger, err = ledger.Open(n.config(a.host)); err != nil {
		return err
	}
	own := a.ledger.Site()
	a.host.SetInfo(p2p.PeerInfo{Site: own.ID, Generation: own.Generation})
	a.host.SetMembers(func(id peer.ID) bool {
		view := a.ledger.View()
		return view.Index() == 0 || ledger.IsMember(view, id)
	})
	members := &network.MemberSet{Self: n.id(), Ledger: a.ledger}
	gossip, err := membership.Join(membership.Config{
		Host: a.host, Label: fmt.Sprint("generation-", own.Generation), Access: p2p.AccessMember, Facts: a.store,
		Candidates: members.Others, Log: discardLog,
	})
	if err != nil {
		return errors.Join(err, a.ledger.Close())
	}
	a.factCache = site.NewFactCache(n.id(), a.store, discardLog)
	var joined atomic.Pointer[membership.Membership]
	joined.Store(gossip)
	a.watch = site.NewWatcher(n.id(), a.ledger, a.factCache, &joined, true)

	ctx, cancel := context.WithCancel(ctx)
	var controllers sync.WaitGroup
	for _, c := range n.controllers(a) {
		controllers.Go(func() { a.reconcile(ctx, c) })
	}
	n.agent.Store(a)
	change := func(ledger.Config) error { return nil }
	select {
	case <-ctx.Done():
	case change = <-a.reopen:
	}
	n.agent.Store(nil)
	cancel()
	controllers.Wait()
	a.host.Kill()
	return errors.Join(gossip.Close(), a.ledger.Close(), change(n.config(a.host)))
}

func (a *agent) reconcile(ctx context.Context, c controller.Controller) {
	for {
		snap, _ := a.watch.Snapshot()
		if inScope := c.Scope.Includes == nil || c.Scope.Includes(snap); inScope && snap.IsFounded() {
			_, _ = c.Reconciler.Reconcile(ctx, snap) // the agent retries every error, too
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
	}
}

// Reopen implements [recovery.Reopener].
func (a *agent) Reopen(ctx context.Context, change func(ledger.Config) error) error {
	a.reopen <- change
	<-ctx.Done()
	return nil
}

// honestControllers returns controllers that are wired as in package node.
func (n *node) honestControllers(a *agent) []controller.Controller {
	l, env := a.ledger, controllertest.Env(a.ledger)
	return []controller.Controller{
		{Reconciler: &recovery.Follower{Env: env, Generations: l, Host: a.host, Member: a}},
		{Reconciler: &member.Enrolment{Env: env, Registrar: l, Request: n.request}},
		{Reconciler: controller.PerTerm(coordinator.Controller{Env: env}), Scope: controller.Coordinator},
		{Reconciler: &member.Secrets{Env: env, Identity: n.identity}},
		{Reconciler: &member.VoterController{Env: env, Raft: l}},
		{Reconciler: &coordinator.Replacement{Env: env, Raft: l, Site: a.watch, K3s: &controllertest.K3s{}}, Scope: controller.Coordinator},
		{Reconciler: controller.PerTerm(coordinator.LeaseScheduler{Env: env}), Scope: controller.Coordinator},
		{Reconciler: &settings.Controller{Env: env, Config: new(config.Config)}},
		{Reconciler: controller.Func(coordinator.PromoteConfiguration, env), Scope: controller.Coordinator},
		{Reconciler: controller.Func(coordinator.RaiseFeatureLevel, env), Scope: controller.Coordinator},
		periodic(func(ctx context.Context, s *site.Snapshot) error { return n.upgrade(ctx, a, s) }),
		periodic(func(_ context.Context, s *site.Snapshot) error {
			n.world.checkInvariants(n, a, s)
			return nil
		}),
	}
}

// upgrade simulates an OS upgrade: staging the target and booting the leased image both complete immediately.
func (n *node) upgrade(ctx context.Context, a *agent, s *site.Snapshot) (err error) {
	lease := s.OwnLease(rollout.KindUpgrade)
	if lease.Fence > 0 && !lease.Started {
		_, err = s.CommitRollout(ctx, a.ledger, rollout.BeginRestart{ID: string(s.Self), Fence: lease.Fence})
	}
	n.mu.Lock()
	n.facts.Rollout.Staged, n.facts.Kubernetes.RoleGeneration = s.RolloutState.Target.Digest, s.State.RoleGenerations[s.Self].N
	if lease.Started {
		n.facts.Image, n.facts.CompletedFence, n.facts.Rollout.SoakedFence = lease.Subject.ID, lease.Fence, lease.Fence
	}
	own := n.facts
	n.mu.Unlock()
	return errors.Join(err, a.factCache.Publish(own))
}

func (n *node) image() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.facts.Image
}

func healthyFacts(name string) site.Facts {
	return site.Facts{
		Hostname: name, Policy: roles.DefaultPolicy(), Phase: api.PhaseRunning, Ready: true, FeatureLevel: 1,
		Slot: "active", Image: imageDigest(0), Verdict: api.VerdictGood,
	}
}

// commands returns the commands that root can run on this node.
func (n *node) commands(a *agent) *commands.Commands {
	tokens, _ := network.OpenTokenStore(n.world.token, "")
	return &commands.Commands{
		Ledger: a.ledger, Watch: a.watch, Secrets: &member.Secrets{Env: controllertest.Env(a.ledger), Identity: n.identity},
		Tokens: tokens, Agent: new(controllertest.Agent),
		ConfigReader: &trial.Planner{Store: trial.New("none", "none", host.Uptime), Current: new(config.Config)}, // it has no file
	}
}
