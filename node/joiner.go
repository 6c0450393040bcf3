package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/merge"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

const (
	// enrolRetryInterval paces a newcomer whose site cannot let it in right now.
	enrolRetryInterval = 2 * time.Second
	// foundingLabel names the gossip of nodes that have no site yet.
	foundingLabel = "founding"
)

// joiner is this node's life before it belongs to a site.
type joiner struct {
	host      *p2p.Host
	ledger    ledger.Config
	request   ledger.EnrolmentRequest // what this node says of itself where it asks to be let in
	gossip    *membership.Membership  // of all who have no site either
	sites     *merge.Detector         // in sight
	factCache *site.FactCache
	changed   *notify.Notifier
	setPhase  func(p api.Phase, reason condition.Condition)
	// founding is the one that this node takes part in, and begin has it take part anew.
	founding       func() *founding.Founding
	resetFounding  func(founding.Config) error
	noPeersMessage string // what a node says that sees nobody

	// Of the founding alone, which asks ten times a second.
	candidates   []planner.Candidate
	missingFacts []string
	stale        <-chan struct{} // closed when the two above are to be read again

	mu          sync.Mutex
	lastPlan    string // the founders that were planned last
	settleTimer planner.SettleTimer
	startedAt   time.Time

	lastRefusal atomic.Value // why the site did not let this node in the last time, a string
}

// foundOrJoinSite has this node found a site with others, or be let into one that exists, and returns its ledger.
func (a *Agent) foundOrJoinSite(ctx context.Context) (*ledger.Ledger, error) {
	a.setPhase(api.PhaseSearching, condition.Condition{})
	// The membership stays until the node has another one to be seen in.
	gossip, err := membership.Join(membership.Config{
		Host: a.host, Label: foundingLabel, Access: p2p.AccessAdmitted, Facts: a.facts, Candidates: a.unjoinedPeers,
		Log: a.log,
	})
	if err != nil {
		return nil, err
	}
	a.gossip.Store(gossip)
	j := &joiner{
		host: a.host, ledger: a.ledgerConfig, request: a.enrolRequest, gossip: gossip, sites: a.sites, factCache: a.factCache,
		changed: &a.changed, setPhase: a.setPhase, founding: a.founding.Load, resetFounding: a.resetFounding, noPeersMessage: a.noPeersMessage(),
		startedAt: time.Now(),
	}
	if err := j.openFounding(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.forward(ctx, gossip.Changed)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer cancel()
	a.loop.Start(ctx, &waiting, nil, untyped(controller.Info{Name: "founding", Scope: controller.Machine, Period: time.Second}, noSnapshot(j.updatePhase)))
	return j.run(ctx)
}

// unjoinedPeers are the peers that have no site either.
func (a *Agent) unjoinedPeers() []peer.ID {
	var all []peer.ID
	for _, p := range a.host.Peers() {
		if p.Info.Site == "" && !p.UsesPreviousToken {
			all = append(all, p.ID)
		}
	}
	return all
}

// noPeersMessage is what a node says that sees nobody: where it has looked.
func (a *Agent) noPeersMessage() string {
	c := a.opts.Config.P2P
	where := "by mDNS on this machine's links"
	if a.opts.NoMDNS {
		where = "with mDNS off"
	}
	if !c.DisableDHT {
		where += ", in the DHT"
	}
	if j := len(c.Bootstrap) + len(a.tokens.Networks().Current.Bootstrap()); j > 0 {
		where += fmt.Sprintf(" and at the bootstrap addresses (%d)", j)
	}
	return fmt.Sprintf("no other node with this token and network_id %q answers, %s: the same token, a LAN in common or a p2p.bootstrap address that can be reached brings nodes together", c.NetworkID, where)
}

// run founds a site or joins one.
func (j *joiner) run(ctx context.Context) (*ledger.Ledger, error) {
	for {
		changed := j.changed.Changed()
		site, ok := j.soleSite()
		if ok && j.canJoin() {
			l, err := j.join(ctx, site)
			if err == nil {
				return l, nil
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			reason, _, _ := strings.Cut(err.Error(), "\n")
			j.lastRefusal.Store(reason)
			j.ledger.Log.Info("not let in yet", "site", site.ID, "error", err, "retry", enrolRetryInterval)
			_ = process.Sleep(ctx, enrolRetryInterval)
			continue
		}
		cert, err := j.runFounding(ctx, changed)
		if err != nil {
			return nil, err
		}
		if cert != nil {
			j.setPhase(api.PhaseFounding, condition.Condition{})
			j.sites.Event("founding", "site "+cert.Genesis.Site, fmt.Sprintf("%d founders, %d masters",
				len(cert.Genesis.Founders), len(cert.Genesis.Masters)))
			return ledger.Found(j.ledger, *cert)
		}
	}
}

// sitePollInterval is how often a founder looks whether it may join a site instead.
const sitePollInterval = time.Second

// runFounding takes part in a founding until it is complete, or until a site is seen
// that this node may join instead (nil).
func (j *joiner) runFounding(ctx context.Context, changed <-chan struct{}) (*founding.Certificate, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type outcome struct {
		cert founding.Certificate
		err  error
	}
	done := make(chan outcome, 1)
	founding := j.founding()
	// A founding that is given up elsewhere frees this node, and tells nobody.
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
			changed = j.changed.Changed()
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

// propose is what a founder would found right now with those who are present,
// or with everybody. It is asked by the founding whenever there is none under way.
func (j *joiner) propose(present []string) (*founding.Genesis, []string) {
	if sites := j.sites.Current(); len(sites) > 0 || isTokenReplaced(j.host) {
		return nil, nil
	}
	j.refreshCandidates()
	candidates := j.candidates
	if present != nil {
		candidates = slices.DeleteFunc(slices.Clone(candidates), func(c planner.Candidate) bool {
			return !slices.Contains(present, string(c.ID))
		})
	}
	plan, reason := planner.PlanFounding(site.NodeID(j.host.ID()), candidates)
	if present == nil {
		if remaining := j.settleDelay(plan); remaining > 0 {
			return nil, []string{fmt.Sprintf("%d nodes are here; waiting %s for more before they found the site",
				len(plan.Founders), remaining.Round(100*time.Millisecond))}
		}
	}
	if len(plan.Founders) == 0 {
		return nil, append(reason.Report(nil).Strings(), j.missingFacts...)
	}
	policy, err := json.Marshal(plan.Policy)
	if err != nil {
		return nil, []string{err.Error()}
	}
	return &founding.Genesis{
		Founders: idStrings(plan.Founders), Masters: idStrings(plan.Masters), Policy: policy, Range: plan.Range.String(),
	}, nil
}

// refreshCandidates reads them again if something changed. Nothing notifies when a conflict of keys ends.
func (j *joiner) refreshCandidates() {
	select {
	case <-j.stale:
	default:
		if !slices.ContainsFunc(j.candidates, func(c planner.Candidate) bool { return c.Conflict }) {
			return
		}
	}
	j.stale = j.changed.Changed()
	j.candidates, j.missingFacts = j.listCandidates()
}

// settleDelay returns how long this node still waits for others before it founds what it planned.
func (j *joiner) settleDelay(plan planner.Founding) time.Duration {
	j.mu.Lock()
	defer j.mu.Unlock()
	if len(plan.Founders) == 0 {
		j.settleTimer.Reset()
		return 0
	}
	view := fmt.Sprint(plan.Founders, plan.Masters)
	changed := view != j.lastPlan
	j.lastPlan = view
	return j.settleTimer.Remaining(time.Since(j.startedAt), changed)
}

// listCandidates returns this node and everybody alive without a site, as far
// as their facts have come.
func (j *joiner) listCandidates() (known []planner.Candidate, unknown []string) {
	for _, m := range j.gossip.Members() {
		if m.Status != membership.Alive && m.ID != j.host.ID() {
			continue
		}
		f, ok := j.factCache.Get(m.ID)
		if !ok {
			unknown = append(unknown, fmt.Sprintf("node %s has not told its facts yet", identity.ShortID(m.ID)))
			continue
		}
		known = append(known, planner.Candidate{
			ID: roles.NodeID(m.ID.String()), Hostname: f.Hostname, StaticRole: f.StaticRole, JoinOnly: f.JoinOnly,
			LANs: f.LANs, Addresses: f.Addresses(), Policy: f.Policy,
			Conflict: f.Conflict || j.factCache.InConflict(m.ID),
		})
	}
	return known, unknown
}

// soleSite returns the one site in sight; with two this node joins neither.
func (j *joiner) soleSite() (ledger.Site, bool) {
	all := j.sites.Current()
	if len(all) != 1 {
		return ledger.Site{}, false
	}
	return all[0], true
}

// openFounding takes part in foundings from now on, where the disk says that
// this node left off.
func (j *joiner) openFounding() error {
	now := make(chan struct{})
	close(now)
	j.stale = now
	return j.resetFounding(founding.Config{Alive: j.alivePeers, Propose: j.propose})
}

// join asks the members in sight, one after another, to let this node in. While
// it asks it promises nothing to anybody else.
func (j *joiner) join(ctx context.Context, site ledger.Site) (_ *ledger.Ledger, err error) {
	j.founding().Close()
	defer func() {
		if err != nil {
			err = errors.Join(err, j.openFounding())
		}
	}()
	if !j.canJoin() {
		return nil, errors.New("this node has just promised itself to a site that is being founded")
	}
	j.setPhase(api.PhaseEnrolling, untypedCondition("asking site "+site.ID))
	var all error
	for _, p := range j.host.Peers() {
		if p.Info.Site != site.ID || p.Info.Generation != site.Generation {
			continue
		}
		joined, err := ledger.Enrol(ctx, j.host, p.ID, j.ledger.Identity, j.request)
		if err == nil {
			j.sites.Event("enrolled", "site "+joined.ID, "through "+j.sites.Name(p.ID))
			return ledger.Join(j.ledger, joined)
		}
		all = errors.Join(all, fmt.Errorf("asked %s to let this node in: %w", j.sites.Name(p.ID), err))
	}
	return nil, all
}

// canJoin tells whether this node may join a site: it is neither bound to a
// founding without an outcome, nor one of the founders of a site whose ledger it
// has yet to start. A founding master that enrolled instead would never vote.
func (j *joiner) canJoin() bool {
	founding := j.founding()
	_, founded := founding.Certificate()
	return !founded && !founding.HasPromised()
}

// updatePhase keeps the phase true and says what a newcomer waits for.
func (j *joiner) updatePhase(context.Context) ([]string, error) {
	sites := j.sites.Current()
	if len(sites) < 2 {
		j.sites.Report(nil)
	}
	switch {
	case len(sites) > 1:
		reason := j.sites.Conflicts()
		j.sites.Report(reason)
		j.setPhase(api.PhaseBlocked, untypedCondition(strings.Join(reason, " ")))
		return reason, nil
	case len(sites) == 1 && j.canJoin():
		reason, _ := j.lastRefusal.Load().(string)
		return []string{cmp.Or(reason, "waiting for site "+sites[0].ID+" to let this node in")}, nil
	}
	reason := j.founding().WaitReasons()
	if len(reason) > 0 && len(j.host.Peers()) == 0 && len(refusalMessages(j.host)) == 0 {
		reason = append(reason, j.noPeersMessage)
	}
	if j.canJoin() {
		j.setPhase(api.PhaseSearching, condition.Condition{})
	} else {
		j.setPhase(api.PhaseFounding, condition.Condition{})
	}
	return reason, nil
}

// alivePeers is who a founding may count on: the nodes without a site, and the
// members in sight, who have left the founding's gossip. A founder that was away
// when its site was founded hears the outcome from those.
func (j *joiner) alivePeers() []peer.ID {
	all := j.gossip.Alive()
	for _, p := range j.host.Peers() {
		if p.Info.Site != "" && !p.UsesPreviousToken && !slices.Contains(all, p.ID) {
			all = append(all, p.ID)
		}
	}
	return all
}

func idStrings(nodes []roles.NodeID) []string {
	all := make([]string, len(nodes))
	for i, j := range nodes {
		all[i] = string(j)
	}
	return all
}
