package merge

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

const (
	// coordinatorPollInterval is between two questions of a coordinator to another site, memberPollInterval between those of anybody else.
	coordinatorPollInterval, memberPollInterval = 2 * time.Second, 30 * time.Second
)

// ConflictResolver is what happens when sites with one token meet: a young one that nobody uses ends, and its
// machines join the other.
type ConflictResolver struct {
	Ledger ResolverLedger
	Merger *Merger
	Sites  *Detector
	// ImageSettled tells that the image which runs is not on trial.
	ImageSettled func() bool
	// AdvertiseSite says anew to which site this node belongs.
	AdvertiseSite func()
	// EnrolRequest is what this node says of itself when it asks to be let in, Move takes it from a site to
	// another that has done so.
	EnrolRequest ledger.EnrolmentRequest
	Move         func(ctx context.Context, from string, to ledger.Site) error
	Changed      func()
	Log          *slog.Logger

	remoteMerge atomic.Pointer[roles.Merge] // of this site, from another one

	lastPoll time.Time // when other sites were last asked
	polls    int       // how often
	waiting  []string  // what that is waiting for
}

// ResolverLedger is what of the ledger it needs; *ledger.Ledger is one.
type ResolverLedger interface {
	MergerLedger
	Merged() (roles.Merge, bool)
	VerifyMerge(roles.Merge) bool
	SignMerge(ctx context.Context) error
	HasAbsorbed(ctx context.Context, via peer.ID, site string) bool
	EnrolAfterMerge(ctx context.Context, via peer.ID, r ledger.EnrolmentRequest, end roles.Merge) (ledger.Site, error)
}

// Merged tells how this node's site has ended, by its own decisions or by what another site has shown.
func (r *ConflictResolver) Merged() (roles.Merge, bool) {
	if remote := r.remoteMerge.Load(); remote != nil {
		return *remote, true
	}
	return r.Ledger.Merged()
}

// Run takes the next step.
func (r *ConflictResolver) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if roles.IsRemoved(s.View, s.Self) {
		return nil, nil
	}
	others := r.Sites.Conflicting()
	if end, merged := r.Merged(); merged {
		return r.joinTarget(ctx, end, others)
	}
	if s.View.IndexOf(roles.KeyMerge) > 0 {
		return []string{"this site has ended; a majority of its masters has to sign that"}, r.Ledger.SignMerge(ctx)
	}
	isLeader := s.IsCoordinator()
	inGrace := isLeader && s.View.IndexOf(roles.KeyMergeGracePeriod) > 0
	if isLeader {
		r.Merger.BeginTerm(s.LeaderSince)
		if err := r.Merger.AdvanceGracePeriod(ctx, time.Since(s.LeaderSince)); err != nil {
			return nil, err
		}
		if len(others) == 0 || !inGrace {
			if err := r.Merger.UnfreezeAPI(ctx, s.State); err != nil {
				return nil, err
			}
		}
	}
	if len(others) == 0 { // what the last one was to do is no matter any more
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
	if inGrace {
		time.AfterFunc(interval, r.Changed)
	}
	return r.pollSites(ctx, s, others, inGrace)
}

func (r *ConflictResolver) pollSites(ctx context.Context, s *site.Snapshot, others []ConflictingSite, inGrace bool) ([]string, error) {
	for _, other := range others {
		via := other.Nodes[r.polls%len(other.Nodes)] // not always the same, which may not answer
		claim, end, err := r.Ledger.QuerySite(ctx, via)
		switch {
		case err != nil:
			r.Log.Debug("ask another site", "site", other.Site.ID, "error", err)
		case end != nil && r.Ledger.VerifyMerge(*end):
			r.remoteMerge.Store(end)
			return r.joinTarget(ctx, *end, others)
		case end != nil:
			r.waiting = append(r.waiting, fmt.Sprintf("site %s says that this site has ended in it, and this node knows too few of those who signed that: "+
				"`muster reset` makes it a new node", other.Site.ID))
		case inGrace:
			waiting, err := r.Merger.TryMerge(ctx, s, via, claim)
			if err != nil || waiting != "" {
				r.waiting = api.OptionalMessage(waiting)
				return r.waiting, err
			}
		}
	}
	r.polls++
	return r.waiting, nil
}

// joinTarget takes this node from a site that has ended into the other one: that one lets it in first, then one rename
// changes its site, and then it wipes what was Kubernetes's (history S33).
func (r *ConflictResolver) joinTarget(ctx context.Context, end roles.Merge, others []ConflictingSite) ([]string, error) {
	r.AdvertiseSite()
	to := slices.IndexFunc(others, func(f ConflictingSite) bool { return f.Site.ID == end.Into })
	if to < 0 { // that one may have ended as well
		to = slices.IndexFunc(others, func(f ConflictingSite) bool { return r.Ledger.HasAbsorbed(ctx, f.Nodes[0], end.Into) })
	}
	switch {
	case to < 0:
		return []string{
			fmt.Sprintf("this site has ended, and this node joins site %s as soon as it sees one of its nodes; "+
				"`muster reset` makes it a new node instead", end.Into),
		}, nil
	case !r.ImageSettled():
		return []string{"this node joins site " + end.Into + " once its image has proved good"}, nil
	}
	joined, err := r.enrolAt(ctx, others[to], end)
	if err != nil {
		return []string{fmt.Sprintf("this site has ended, and site %s has yet to let this node in: %s",
			others[to].Site.ID, sanitize.Line(err.Error()))}, nil
	}
	return nil, r.Move(ctx, end.Site, joined)
}

func (r *ConflictResolver) enrolAt(ctx context.Context, other ConflictingSite, end roles.Merge) (ledger.Site, error) {
	var all error
	for _, id := range other.Nodes {
		joined, err := r.Ledger.EnrolAfterMerge(ctx, id, r.EnrolRequest, end)
		if err == nil || ctx.Err() != nil {
			return joined, err
		}
		all = errors.Join(all, err)
	}
	return ledger.Site{}, all
}
