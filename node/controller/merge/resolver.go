package merge

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

const (
	// Intervals between queries to a conflicting site: one for the coordinator during the grace period, and one for all
	// other cases.
	coordinatorPollInterval, memberPollInterval = 2 * time.Second, 30 * time.Second
	// resolveInterval is the longest time between two runs on the coordinator, and during a conflict or merge.
	resolveInterval = 10 * time.Second
)

// ConflictResolver merges a new, unused site into another one with the same token, and moves the node there.
type ConflictResolver struct {
	controller.Env

	Merges ResolverLedger
	Merger *Merger
	Sites  *Detector
	Member Member
	// Site reports ledger records that cannot be decoded.
	Site controller.SnapshotSource
	// Boot reports whether the health check of the running image is complete.
	Boot interface{ IsSettled() bool }
	// EnrolRequest is this node's request for admission to the other site.
	EnrolRequest ledger.EnrolmentRequest

	remoteMerge atomic.Pointer[roles.Merge] // this site's merge, as shown by another site

	lastPoll time.Time      // when other sites were last queried
	polls    int            // the number of polls
	waiting  condition.List // the result of the last poll
}

// Member is this node's membership of its site.
type Member interface {
	// AdvertiseSite updates the site that the node announces to its peers.
	AdvertiseSite()
	// MoveToSite takes the node from a merged site to the one that has admitted it. All controllers stop for that.
	MoveToSite(ctx context.Context, from string, to ledger.Site) error
}

// ResolverLedger is the part of the ledger that [ConflictResolver] needs. *ledger.Ledger implements it.
type ResolverLedger interface {
	MergerLedger
	Merged() (roles.Merge, bool)
	VerifyMerge(roles.Merge) bool
	SignMerge(ctx context.Context) error
	HasAbsorbed(ctx context.Context, via peer.ID, site string) bool
	EnrolAfterMerge(ctx context.Context, via peer.ID, r ledger.EnrolmentRequest, end roles.Merge) (ledger.Site, error)
}

// Merged returns this site's merge, from its own ledger or as proven by another site, and whether there is one.
func (r *ConflictResolver) Merged() (roles.Merge, bool) {
	if remote := r.remoteMerge.Load(); remote != nil {
		return *remote, true
	}
	return r.Merges.Merged()
}

// Reconcile implements [controller.Reconciler].
func (r *ConflictResolver) Reconcile(ctx context.Context, s *site.Snapshot) (result controller.Result, err error) {
	others := r.Sites.Conflicting()
	result.Conditions, err = r.resolve(ctx, s, others)
	if _, merged := r.Merged(); merged || s.IsCoordinator() || len(others) > 0 {
		result.Next = resolveInterval
	}
	if len(others) > 0 && s.IsCoordinator() && roles.MayMergeAutomatically(s.View) {
		result.Next = coordinatorPollInterval - time.Since(r.lastPoll)%coordinatorPollInterval
	}
	return result, err
}

func (r *ConflictResolver) resolve(ctx context.Context, s *site.Snapshot, others []ConflictingSite) (condition.List, error) {
	if roles.IsRemoved(s.View, s.Self) {
		return nil, nil
	}
	if end, merged := r.Merged(); merged {
		return r.joinTarget(ctx, s.Self, end, others)
	}
	// A node must leave a merged site even if it cannot decode a record of a newer version. The steps below need all
	// records.
	if _, err := r.Site.Snapshot(); err != nil {
		return condition.LedgerRecordUnreadable.New("error", err).List(), nil
	}
	if s.View.IndexOf(roles.KeyMerge) > 0 {
		return condition.MergeAwaitsSignatures.New().List(), r.Merges.SignMerge(ctx)
	}
	inGrace := false
	if s.IsCoordinator() {
		r.Merger.BeginTerm(s.LeaderSince)
		if err := r.Merger.AdvanceGracePeriod(ctx, time.Since(s.LeaderSince)); err != nil {
			return nil, err
		}
		inGrace = roles.MayMergeAutomatically(r.Merges.View()) // it may have ended since the snapshot
		if len(others) == 0 || !inGrace {
			if err := r.Merger.UnfreezeAPI(ctx, s.State); err != nil {
				return nil, err
			}
		}
	}
	if len(others) == 0 { // the conflict is over
		r.waiting = nil
		return nil, nil
	}
	interval := memberPollInterval
	if inGrace {
		interval = coordinatorPollInterval
	}
	if time.Since(r.lastPoll) < interval {
		return r.waiting, nil
	}
	r.lastPoll, r.waiting = time.Now(), nil
	return r.pollSites(ctx, s, others, inGrace)
}

func (r *ConflictResolver) pollSites(
	ctx context.Context, s *site.Snapshot, others []ConflictingSite, inGrace bool,
) (condition.List, error) {
	for _, other := range others {
		via := other.Nodes[r.polls%len(other.Nodes)] // rotate, because a node may be unresponsive
		claim, end, err := r.Merges.QuerySite(ctx, via)
		switch {
		case err != nil:
			r.Log.Debug("cannot query conflicting site", "site", other.Site.ID, "error", err)
		case end != nil && r.Merges.VerifyMerge(*end):
			r.remoteMerge.Store(end)
			return r.joinTarget(ctx, s.Self, *end, others)
		case end != nil:
			r.waiting = append(r.waiting, condition.MergeUnverified.New("site", other.Site.ID))
		case inGrace:
			waiting, err := r.Merger.TryMerge(ctx, s, via, claim)
			if err != nil || len(waiting) > 0 {
				r.waiting = waiting
				return r.waiting, err
			}
		}
	}
	r.polls++
	return r.waiting, nil
}

// joinTarget moves this node from a merged site to the target. The target first admits the node, then an atomic rename
// switches its site, and finally the node wipes its Kubernetes data.
func (r *ConflictResolver) joinTarget(
	ctx context.Context, self roles.NodeID, end roles.Merge, others []ConflictingSite,
) (condition.List, error) {
	r.Member.AdvertiseSite()
	to := slices.IndexFunc(others, func(f ConflictingSite) bool { return f.Site.ID == end.Into })
	if to < 0 { // the target may have been merged as well
		to = slices.IndexFunc(others, func(f ConflictingSite) bool { return r.Merges.HasAbsorbed(ctx, f.Nodes[0], end.Into) })
	}
	switch {
	case to < 0:
		return condition.MergeTargetUnreachable.New("site", end.Into).List(), nil
	case !r.Boot.IsSettled():
		return condition.TypeSiteMerging.Pending("The node will join site {site} once its image has passed the health check.",
			"site", end.Into).List(), nil
	}
	joined, err := r.enrolAt(ctx, others[to], end)
	if errors.Is(err, ledger.ErrPending) {
		return condition.AdmissionPending.New("site", others[to].Site.ID, "id", self).List(), nil
	}
	if err != nil {
		return condition.TypeSiteMerging.Pending(
			"This site has been merged, but site {site} has not admitted the node yet: {error}.",
			"site", others[to].Site.ID, "error", sanitize.Line(err.Error())).List(), nil
	}
	return nil, r.Member.MoveToSite(ctx, end.Site, joined)
}

func (r *ConflictResolver) enrolAt(ctx context.Context, other ConflictingSite, end roles.Merge) (ledger.Site, error) {
	var all error
	for _, id := range other.Nodes {
		joined, err := r.Merges.EnrolAfterMerge(ctx, id, r.EnrolRequest, end)
		if err == nil || ctx.Err() != nil {
			return joined, err
		}
		all = errors.Join(all, err)
	}
	return ledger.Site{}, all
}
