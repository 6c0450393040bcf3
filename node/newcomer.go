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
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/process"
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
	// enrolRetry paces a newcomer whose site cannot let it in right now.
	enrolRetry = 2 * time.Second
	// foundingLabel names the gossip of nodes that have no site yet.
	foundingLabel = "founding"
)

// newcomer is this node's life before it belongs to a site.
type newcomer struct {
	host    *p2p.Host
	ledger  ledger.Config
	request ledger.EnrolmentRequest // what this node says of itself where it asks to be let in
	gossip  *membership.Membership  // of all who have no site either
	sites   *merge.Sites            // in sight
	sayings *site.FactCache
	changed *notify.Notifier
	enter   func(p api.Phase, reason string)
	// founding is the one that this node takes part in, and begin has it take part anew.
	founding func() *founding.Founding
	begin    func(founding.Config) error
	alone    string // what a node says that sees nobody

	// Of the founding alone, which asks ten times a second.
	candidates []planner.Candidate
	unknown    []string
	stale      <-chan struct{} // closed when the two above are to be read again

	mu        sync.Mutex
	view      string // the founders that were planned last
	gathering planner.SettleTimer
	begun     time.Time

	refused atomic.Value // why the site did not let this node in the last time, a string
}

// enterSite has this node found a site with others, or be let into one that exists, and returns its ledger.
func (a *Agent) enterSite(ctx context.Context) (*ledger.Ledger, error) {
	a.enter(api.PhaseSearching, "")
	// The membership stays until the node has another one to be seen in.
	gossip, err := membership.Join(membership.Config{
		Host: a.host, Label: foundingLabel, Access: p2p.AccessAdmitted, Facts: a.facts, Candidates: a.withoutSite,
		Log: a.log,
	})
	if err != nil {
		return nil, err
	}
	a.gossip.Store(gossip)
	n := &newcomer{
		host: a.host, ledger: a.ledgerConfig, request: a.request, gossip: gossip, sites: a.sites, sayings: a.sayings,
		changed: &a.changed, enter: a.enter, founding: a.founding.Load, begin: a.setFounding, alone: a.alone(),
		begun: time.Now(),
	}
	if err := n.openFounding(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.forward(ctx, gossip.Changed)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer cancel()
	a.loop.start(ctx, &waiting, reconciler{name: "founding", every: time.Second, run: n.explain})
	return n.live(ctx)
}

// withoutSite are the peers that have no site either.
func (a *Agent) withoutSite() []peer.ID {
	var all []peer.ID
	for _, p := range a.host.Peers() {
		if p.Info.Site == "" && !p.UsesPreviousToken {
			all = append(all, p.ID)
		}
	}
	return all
}

// alone is what a node says that sees nobody: where it has looked.
func (a *Agent) alone() string {
	c := a.opts.Config.P2P
	where := "by mDNS on this machine's links"
	if a.opts.NoMDNS {
		where = "with mDNS off"
	}
	if !c.DisableDHT {
		where += ", in the DHT"
	}
	if n := len(c.Bootstrap) + len(a.tokens.Networks().Current.Bootstrap()); n > 0 {
		where += fmt.Sprintf(" and at the bootstrap addresses (%d)", n)
	}
	return fmt.Sprintf("no other node with this token and network_id %q answers, %s: the same token, a LAN in common or a p2p.bootstrap address that can be reached brings nodes together", c.NetworkID, where)
}

// live founds a site or joins one.
func (n *newcomer) live(ctx context.Context) (*ledger.Ledger, error) {
	for {
		changed := n.changed.Changed()
		site, one := n.site()
		if one && n.free() {
			l, err := n.join(ctx, site)
			if err == nil {
				return l, nil
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			reason, _, _ := strings.Cut(err.Error(), "\n")
			n.refused.Store(reason)
			n.ledger.Log.Info("not let in yet", "site", site.ID, "error", err, "retry", enrolRetry)
			_ = process.Sleep(ctx, enrolRetry)
			continue
		}
		cert, err := n.found(ctx, changed)
		if err != nil {
			return nil, err
		}
		if cert != nil {
			n.enter(api.PhaseFounding, "")
			n.sites.Event("founding", "site "+cert.Genesis.Site, fmt.Sprintf("%d founders, %d masters",
				len(cert.Genesis.Founders), len(cert.Genesis.Masters)))
			return ledger.Found(n.ledger, *cert)
		}
	}
}

// lookForSite is how often a founder looks whether it may join a site instead.
const lookForSite = time.Second

// found takes part in a founding until it is complete, or until a site is seen
// that this node may join instead (nil).
func (n *newcomer) found(ctx context.Context, changed <-chan struct{}) (*founding.Certificate, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type outcome struct {
		cert founding.Certificate
		err  error
	}
	done := make(chan outcome, 1)
	founding := n.founding()
	// A founding that is given up elsewhere frees this node, and tells nobody.
	again := time.NewTicker(lookForSite)
	defer again.Stop()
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
			changed = n.changed.Changed()
		case <-again.C:
		}
		if _, one := n.site(); one && n.free() {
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
func (n *newcomer) propose(present []string) (*founding.Genesis, []string) {
	if sites := n.sites.Current(); len(sites) > 0 || tokenReplaced(n.host) {
		return nil, nil
	}
	n.readCandidates()
	candidates := n.candidates
	if present != nil {
		candidates = slices.DeleteFunc(slices.Clone(candidates), func(c planner.Candidate) bool {
			return !slices.Contains(present, string(c.ID))
		})
	}
	plan, why := planner.PlanFounding(site.NodeID(n.host.ID()), candidates)
	if present == nil {
		if remaining := n.gather(plan); remaining > 0 {
			return nil, []string{fmt.Sprintf("%d nodes are here; waiting %s for more before they found the site",
				len(plan.Founders), remaining.Round(100*time.Millisecond))}
		}
	}
	if len(plan.Founders) == 0 {
		return nil, append(why, n.unknown...)
	}
	policy, err := json.Marshal(plan.Policy)
	if err != nil {
		return nil, []string{err.Error()}
	}
	return &founding.Genesis{
		Founders: ids(plan.Founders), Masters: ids(plan.Masters), Policy: policy, Range: plan.Range.String(),
	}, nil
}

// readCandidates reads them again if something changed. Nothing notifies when a conflict of keys ends.
func (n *newcomer) readCandidates() {
	select {
	case <-n.stale:
	default:
		if !slices.ContainsFunc(n.candidates, func(c planner.Candidate) bool { return c.Conflict }) {
			return
		}
	}
	n.stale = n.changed.Changed()
	n.candidates, n.unknown = n.candidatesKnown()
}

// gather returns how long this node still waits for others before it founds what it planned.
func (n *newcomer) gather(plan planner.Founding) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(plan.Founders) == 0 {
		n.gathering.Reset()
		return 0
	}
	view := fmt.Sprint(plan.Founders, plan.Masters)
	changed := view != n.view
	n.view = view
	return n.gathering.Remaining(time.Since(n.begun), changed)
}

// candidatesKnown returns this node and everybody alive without a site, as far
// as their facts have come.
func (n *newcomer) candidatesKnown() (known []planner.Candidate, unknown []string) {
	for _, m := range n.gossip.Members() {
		if m.Status != membership.Alive && m.ID != n.host.ID() {
			continue
		}
		f, ok := n.sayings.Get(m.ID)
		if !ok {
			unknown = append(unknown, fmt.Sprintf("node %s has not told its facts yet", identity.ShortID(m.ID)))
			continue
		}
		known = append(known, planner.Candidate{
			ID: roles.NodeID(m.ID.String()), Hostname: f.Hostname, StaticRole: f.StaticRole, JoinOnly: f.JoinOnly,
			LANs: f.LANs, Addresses: f.Addresses(), Policy: f.Policy,
			Conflict: f.Conflict || n.sayings.InConflict(m.ID),
		})
	}
	return known, unknown
}

// site returns the one site in sight; with two this node joins neither.
func (n *newcomer) site() (ledger.Site, bool) {
	all := n.sites.Current()
	if len(all) != 1 {
		return ledger.Site{}, false
	}
	return all[0], true
}

// openFounding takes part in foundings from now on, where the disk says that
// this node left off.
func (n *newcomer) openFounding() error {
	now := make(chan struct{})
	close(now)
	n.stale = now
	return n.begin(founding.Config{Alive: n.alive, Propose: n.propose})
}

// join asks the members in sight, one after another, to let this node in. While
// it asks it promises nothing to anybody else.
func (n *newcomer) join(ctx context.Context, site ledger.Site) (_ *ledger.Ledger, err error) {
	n.founding().Close()
	defer func() {
		if err != nil {
			err = errors.Join(err, n.openFounding())
		}
	}()
	if !n.free() {
		return nil, errors.New("this node has just promised itself to a site that is being founded")
	}
	n.enter(api.PhaseEnrolling, "asking site "+site.ID)
	var all error
	for _, p := range n.host.Peers() {
		if p.Info.Site != site.ID || p.Info.Generation != site.Generation {
			continue
		}
		joined, err := ledger.Enrol(ctx, n.host, p.ID, n.ledger.Identity, n.request)
		if err == nil {
			n.sites.Event("enrolled", "site "+joined.ID, "through "+n.sites.Name(p.ID))
			return ledger.Join(n.ledger, joined)
		}
		all = errors.Join(all, fmt.Errorf("asked %s to let this node in: %w", n.sites.Name(p.ID), err))
	}
	return nil, all
}

// free tells whether this node may join a site: it is neither bound to a
// founding without an outcome, nor one of the founders of a site whose ledger it
// has yet to start. A founding master that enrolled instead would never vote.
func (n *newcomer) free() bool {
	founding := n.founding()
	_, founded := founding.Certificate()
	return !founded && !founding.HasPromised()
}

// explain keeps the phase true and says what a newcomer waits for.
func (n *newcomer) explain(context.Context) ([]string, error) {
	sites := n.sites.Current()
	if len(sites) < 2 {
		n.sites.Report(nil)
	}
	switch {
	case len(sites) > 1:
		why := n.sites.Conflicts()
		n.sites.Report(why)
		n.enter(api.PhaseBlocked, strings.Join(why, " "))
		return why, nil
	case len(sites) == 1 && n.free():
		reason, _ := n.refused.Load().(string)
		return []string{cmp.Or(reason, "waiting for site "+sites[0].ID+" to let this node in")}, nil
	}
	why := n.founding().WaitReasons()
	if len(why) > 0 && len(n.host.Peers()) == 0 && len(refusedBy(n.host)) == 0 {
		why = append(why, n.alone)
	}
	if n.free() {
		n.enter(api.PhaseSearching, "")
	} else {
		n.enter(api.PhaseFounding, "")
	}
	return why, nil
}

// alive is who a founding may count on: the nodes without a site, and the
// members in sight, who have left the founding's gossip. A founder that was away
// when its site was founded hears the outcome from those.
func (n *newcomer) alive() []peer.ID {
	all := n.gossip.Alive()
	for _, p := range n.host.Peers() {
		if p.Info.Site != "" && !p.UsesPreviousToken && !slices.Contains(all, p.ID) {
			all = append(all, p.ID)
		}
	}
	return all
}

func ids(nodes []roles.NodeID) []string {
	all := make([]string, len(nodes))
	for i, n := range nodes {
		all[i] = string(n)
	}
	return all
}
