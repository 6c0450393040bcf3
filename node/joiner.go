package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

const (
	// pendingRetryInterval is the delay while the machine waits for an approval.
	pendingRetryInterval = 5 * time.Second
	// pendingFoundingDelay is how long a pending machine waits for its site to return, for example from a reboot, before
	// it may bootstrap another. It is finite because any token holder can pose as a site.
	pendingFoundingDelay = 15 * time.Minute
	// foundingLabel is the gossip label of nodes that have no site yet.
	foundingLabel = "founding"
)

var enrolBackoff = backoff.Policy{Min: 2 * time.Second, Max: 8 * time.Second}

// joiner bootstraps (founds) a site with other nodes, or joins an existing one.
type joiner struct {
	agent  *Agent
	gossip *membership.Membership // the pool of nodes without a site
	// wasMember is set if this node has lost its whole ledger. It may rejoin its site, but never starts an empty one.
	wasMember bool

	// A cache for propose, which the bootstrap protocol calls ten times a second.
	candidates   []planner.Candidate
	missingFacts condition.List
	stale        <-chan struct{} // closed when the cache must be refreshed

	mu          sync.Mutex
	lastPlan    string // the last planned founders, and the number of candidates
	settleTimer planner.SettleTimer
	startedAt   time.Time

	lastRefusal atomic.Value              // a condition.Condition: why the site last refused this node
	pendingAt   atomic.Pointer[time.Time] // when the site last reported this node as pending; nil if it has not
}

// foundOrJoinSite founds a site with other nodes or joins an existing one, and returns its ledger.
func (a *Agent) foundOrJoinSite(ctx context.Context) (*ledger.Ledger, error) {
	a.setPhase(api.PhaseSearching, condition.Condition{})
	// The node stays in this gossip pool until it has joined its site's.
	gossip, err := membership.Join(membership.Config{
		Host: a.host, Label: foundingLabel, Access: p2p.AccessAdmitted, Facts: a.facts, Candidates: a.gossipCandidates,
		Log: a.log,
	})
	if err != nil {
		return nil, err
	}
	a.gossip.Store(gossip)
	j := &joiner{agent: a, gossip: gossip, startedAt: time.Now(), wasMember: network.HasID(a.opts.StateDir)}
	if err := j.openFounding(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.forward(ctx, gossip.Changed)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer cancel()
	a.loop.Start(ctx, &waiting, nil, j.controller())
	waiting.Go(func() { j.collectFacts(ctx) })
	return j.run(ctx)
}

func (j *joiner) controller() controller.Controller {
	return controller.Controller{Name: "join", Reconciler: j, Period: time.Second}
}

// unjoinedPeers returns the connected peers that have no site.
func (a *Agent) unjoinedPeers() []peer.ID {
	var all []peer.ID
	for _, p := range a.host.Peers() {
		if p.Info.Site == "" && !p.UsesPreviousToken {
			all = append(all, p.ID)
		}
	}
	return all
}

// noPeers returns the condition of a node that has discovered no other, with the methods that it uses.
func (a *Agent) noPeers() condition.Condition {
	c := a.opts.Config.P2P
	bootstrap := len(c.Bootstrap) + len(a.tokens.Networks().Current.Bootstrap())
	return condition.NoPeers.New(
		"network_id", c.NetworkID, "mdns", !a.opts.NoMDNS, "dht", !c.DisableDHT, "bootstrap", bootstrap)
}

// run founds a site or joins one.
func (j *joiner) run(ctx context.Context) (*ledger.Ledger, error) {
	refusals := 0
	for {
		changed := j.agent.changed.Changed()
		site, ok := j.soleSite()
		if ok && j.canJoin() {
			l, err := j.join(ctx, site)
			if err == nil {
				return l, nil
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if busy, ok := errors.AsType[*ledger.BusyError](err); ok {
				_ = process.Sleep(ctx, backoff.Jitter(2*busy.RetryAfter))
				continue
			}
			if errors.Is(err, ledger.ErrPending) {
				pending := condition.AdmissionPending.New("site", site.ID, "id", j.agent.identity.ID())
				j.pendingAt.Store(new(time.Now()))
				j.lastRefusal.Store(pending)
				j.agent.setPhase(api.PhasePending, pending)
				_ = process.Sleep(ctx, pendingRetryInterval)
				continue
			}
			j.lastRefusal.Store(condition.EnrolmentRefused.New("error", sanitize.Line(err.Error())))
			refusals++
			delay := backoff.Jitter(enrolBackoff.Delay(refusals))
			j.agent.log.Info("not admitted yet", "site", site.ID, "error", err, "retry", delay)
			_ = process.Sleep(ctx, delay)
			continue
		}
		cert, err := j.runFounding(ctx, changed)
		if err != nil {
			return nil, err
		}
		if cert != nil && j.wasMember {
			return nil, &durable.CorruptError{File: j.agent.ledgerConfig.Dir, Reason: "only the bootstrap state is left"}
		}
		if cert != nil {
			j.agent.setPhase(api.PhaseFounding, condition.Condition{})
			j.agent.events.add("founding", "bootstrapped site "+cert.Genesis.Site, fmt.Sprintf("nodes: %d, masters: %d",
				len(cert.Genesis.Founders), len(cert.Genesis.Masters)))
			return ledger.Found(j.agent.ledgerConfig, *cert)
		}
	}
}

// sitePollInterval is how often a node that is bootstrapping a site checks whether it can join an existing one instead.
const sitePollInterval = time.Second

// runFounding takes part in the bootstrap protocol until a site is created. It returns nil if it discovers an existing
// site that this node can join instead.
func (j *joiner) runFounding(ctx context.Context, changed <-chan struct{}) (*founding.Certificate, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type outcome struct {
		cert founding.Certificate
		err  error
	}
	done := make(chan outcome, 1)
	founding := j.agent.founding.Load()
	// Poll, because this node is not notified when other nodes abandon the bootstrap that it is bound to.
	ticker := time.NewTicker(sitePollInterval)
	defer ticker.Stop()
	go func() {
		cert, err := founding.Run(ctx)
		done <- outcome{cert, err}
	}()
	for {
		select {
		case o := <-done:
			if o.err != nil {
				return nil, o.err
			}
			return &o.cert, nil
		case <-changed:
			changed = j.agent.changed.Changed()
		case <-ticker.C:
		}
		if _, ok := j.soleSite(); ok && j.canJoin() {
			cancel()
			if o := <-done; o.err == nil {
				return &o.cert, nil
			}
			return nil, nil
		}
	}
}

// propose returns the genesis record (the ledger's first entry) for the nodes in present, or for all candidates if
// present is nil. The bootstrap protocol calls it whenever no proposal is in progress.
func (j *joiner) propose(present []string) (*founding.Genesis, condition.List) {
	if sites := j.agent.sites.Current(); len(sites) > 0 || isTokenReplaced(j.agent.host) || j.isPending() {
		return nil, nil
	}
	if reason := j.agent.crowdBlocker(); !reason.IsZero() {
		j.settleDelay(planner.Founding{})
		return nil, reason.List()
	}
	j.refreshCandidates()
	candidates := j.candidates
	if present != nil {
		candidates = slices.DeleteFunc(slices.Clone(candidates), func(c planner.Candidate) bool {
			return !slices.Contains(present, string(c.ID))
		})
	}
	plan, reason := planner.PlanFounding(site.NodeID(j.agent.host.ID()), candidates)
	if present == nil {
		if remaining := j.settleDelay(plan); remaining > 0 {
			return nil, condition.TypeSiteForming.Pending(
				"{present} nodes are present. Waiting {remaining} for more before bootstrapping the site.",
				"present", len(candidates), "remaining", remaining.Round(100*time.Millisecond)).List()
		}
	}
	if len(plan.Founders) == 0 {
		return nil, append(reason, j.missingFacts...)
	}
	policy, err := json.Marshal(plan.Policy)
	if err != nil {
		return nil, condition.FoundingProposalInvalid.New("error", err).List()
	}
	return &founding.Genesis{
		Founders: condition.IDs(plan.Founders), Masters: condition.IDs(plan.Masters),
		Policy: policy, Range: plan.Range.String(),
	}, nil
}

// isPending reports whether a site has recently reported this node as pending.
func (j *joiner) isPending() bool {
	at := j.pendingAt.Load()
	return at != nil && time.Since(*at) < pendingFoundingDelay
}

// refreshCandidates reloads the candidates after a change, and always during an identity conflict, whose end causes no
// notification.
func (j *joiner) refreshCandidates() {
	select {
	case <-j.stale:
	default:
		if !slices.ContainsFunc(j.candidates, func(c planner.Candidate) bool { return c.Conflict }) {
			return
		}
	}
	j.stale = j.agent.changed.Changed()
	j.candidates, j.missingFacts = j.listCandidates()
}

// settleDelay returns how much longer to wait for other nodes before proposing plan.
func (j *joiner) settleDelay(plan planner.Founding) time.Duration {
	j.mu.Lock()
	defer j.mu.Unlock()
	if len(plan.Founders) == 0 {
		j.settleTimer.Reset()
		return 0
	}
	view := fmt.Sprint(plan.Founders, plan.Masters, len(j.candidates))
	changed := view != j.lastPlan
	j.lastPlan = view
	return j.settleTimer.Remaining(time.Since(j.startedAt), changed)
}

// listCandidates returns this node and all live nodes without a site. Nodes whose facts have not arrived yield a
// condition instead.
func (j *joiner) listCandidates() (known []planner.Candidate, unknown condition.List) {
	for _, id := range j.liveJoiners() {
		f, ok := j.agent.factCache.Get(id)
		if !ok {
			unknown = append(unknown, condition.FactsPending.New().About(id.String()))
			continue
		}
		known = append(known, planner.Candidate{
			ID: roles.NodeID(id.String()), Hostname: f.Hostname, StaticRole: f.StaticRole, JoinOnly: f.JoinOnly,
			LANs: f.LANs, Addresses: f.Addresses(), Routes: f.Routes, Policy: f.Policy, Row: f.Row, RowRole: f.RowRole,
			Conflict: f.Conflict || j.agent.factCache.InConflict(id),
		})
	}
	return known, unknown
}

// soleSite returns the discovered site, if there is exactly one. With several, this node joins none.
func (j *joiner) soleSite() (ledger.Site, bool) {
	all := j.agent.sites.Current()
	if len(all) != 1 {
		return ledger.Site{}, false
	}
	return all[0], true
}

// openFounding resumes this node's part in the bootstrap protocol from the persisted state.
func (j *joiner) openFounding() error {
	now := make(chan struct{})
	close(now)
	j.stale = now
	cfg := founding.Config{Alive: j.alivePeers}
	if !j.wasMember {
		cfg.Propose = j.propose
	}
	return j.agent.resetFounding(cfg)
}

// join tries to enrol through the connected members of the site, in random order, until one admits this node or is busy.
// Meanwhile, this node accepts no proposal to bootstrap a new site.
func (j *joiner) join(ctx context.Context, site ledger.Site) (_ *ledger.Ledger, err error) {
	j.agent.founding.Load().Close()
	defer func() {
		if err != nil {
			err = errors.Join(err, j.openFounding())
		}
	}()
	if !j.canJoin() {
		return nil, errors.New("this node has just agreed to take part in a site bootstrap")
	}
	if j.agent.phases.get().Phase != api.PhasePending {
		j.agent.setPhase(api.PhaseEnrolling, condition.EnrolmentPending.New("site", site.ID))
	}
	var failure, pending, unreachable error
	members := j.sitePeers(site)
	rand.Shuffle(len(members), func(a, b int) { members[a], members[b] = members[b], members[a] })
	for _, p := range members {
		joined, err := ledger.Enrol(ctx, j.agent.host, p.ID, j.agent.identity, j.agent.enrolRequest)
		if err == nil {
			j.agent.events.add("enrolled", "joined site "+joined.ID, "admitted through "+j.agent.nameOf(p.ID))
			cfg := j.agent.ledgerConfig
			cfg.AdmittedBy = p.ID
			return ledger.Join(cfg, joined)
		}
		j.agent.log.Debug("enrolment failed", "peer", p.ID, "error", err)
		switch {
		case errors.As(err, new(*ledger.BusyError)):
			return nil, err
		case errors.Is(err, ledger.ErrPending):
			pending = err
		case errors.Is(err, ledger.ErrRefused) || errors.Is(err, ledger.ErrNoQuorum): // an approval would not help
			failure = cmp.Or(failure, fmt.Errorf("enrol through %s: %w", j.agent.nameOf(p.ID), err))
		default:
			unreachable = cmp.Or(unreachable, fmt.Errorf("enrol through %s: %w", j.agent.nameOf(p.ID), err))
		}
	}
	return nil, cmp.Or(failure, pending, unreachable, errors.New("no member of the site is connected"))
}

// sitePeers returns the connected peers that claim to belong to a site. If some are on the LAN it returns only those,
// because a token holder elsewhere could pose as a member, and so take over a machine that is on the site's LAN.
func (j *joiner) sitePeers(site ledger.Site) []p2p.Peer {
	var all, local []p2p.Peer
	for _, p := range j.agent.host.Peers() {
		if p.Info.Site != site.ID || p.Info.Generation != site.Generation {
			continue
		}
		all = append(all, p)
		if slices.ContainsFunc(j.agent.host.Sources(p.ID), j.agent.localAddrs.IsLocal) {
			local = append(local, p)
		}
	}
	if len(local) > 0 {
		return local
	}
	return all
}

// canJoin reports whether this node may join an existing site. It may not while it is bound to an unfinished bootstrap,
// or is an initial member that has not started its ledger yet. An initial master that enrolled like any other node
// would never vote.
func (j *joiner) canJoin() bool {
	founding := j.agent.founding.Load()
	_, founded := founding.Certificate()
	return !founded && !founding.HasPromised()
}

// Reconcile implements [controller.Reconciler].
func (j *joiner) Reconcile(context.Context, *site.Snapshot) (controller.Result, error) {
	a := j.agent
	sites := a.sites.Current()
	if len(sites) > 1 {
		conflicts := a.sites.Conflicts()
		a.sites.Report(conflicts)
		a.setPhase(api.PhaseBlocked, condition.First(conflicts...))
		return controller.Result{Conditions: conflicts}, nil
	}
	a.sites.Report(nil)
	if len(sites) == 1 && j.canJoin() {
		refusal, _ := j.lastRefusal.Load().(condition.Condition)
		return controller.Result{Conditions: condition.First(refusal, condition.EnrolmentPending.New("site", sites[0].ID)).List()}, nil
	}
	if j.wasMember {
		return controller.Result{Conditions: condition.LedgerLost.New("directory", a.ledgerConfig.Dir).List()}, nil
	}
	if j.isPending() && j.canJoin() {
		a.setPhase(api.PhaseSearching, condition.Condition{})
		waiting := condition.TypeJoinPending.Pending("The site that this machine asked to join is unreachable. The machine waits "+
			"up to {duration} for it before it may bootstrap another.", "duration", pendingFoundingDelay).List()
		return controller.Result{Conditions: waiting}, nil
	}
	waiting := a.founding.Load().WaitReasons()
	if len(waiting) > 0 && len(a.host.Peers()) == 0 {
		waiting = append(waiting, a.noPeers())
	}
	if j.canJoin() {
		a.setPhase(api.PhaseSearching, condition.Condition{})
	} else {
		a.setPhase(api.PhaseFounding, condition.Condition{})
	}
	return controller.Result{Conditions: waiting}, nil
}

// alivePeers returns the nodes that can take part in the bootstrap protocol: those without a site, and connected
// members, which have left the bootstrap gossip pool. An initial member that was offline when its site was created
// learns the outcome from those members.
func (j *joiner) alivePeers() []peer.ID {
	all := j.liveJoiners()
	for _, p := range j.agent.host.Peers() {
		if p.Info.Site != "" && !p.UsesPreviousToken && !slices.Contains(all, p.ID) {
			all = append(all, p.ID)
		}
	}
	return all
}
