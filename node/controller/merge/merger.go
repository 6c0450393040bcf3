package merge

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// apiFreezeDelay is how long the Kubernetes API must be frozen before the final usage check. It exceeds the time that
// the other API servers need to learn of the freeze and to finish in-flight requests.
const apiFreezeDelay = 3 * time.Second

// Merger runs on the coordinator, and merges this site into another with the same token if the rules require it. Only
// an unused site is merged, so no data is lost. Every step up to the final commit can be repeated by this coordinator
// or the next.
type Merger struct {
	controller.Env

	Merges  MergerLedger
	Cluster Cluster
	K3s     interface{ State() k3s.State }

	term         time.Time     // when this coordinator's term began
	graceElapsed time.Duration // the part of the term that was deducted from the grace period
	frozenAt     time.Time     // when the Kubernetes API was frozen for users
	unfrozen     bool          // the API was unfrozen in this term
}

// MergerLedger is the part of a *ledger.Ledger that merges a site.
type MergerLedger interface {
	View() decisions.View
	Claim() ledger.Claim
	QuerySite(ctx context.Context, via peer.ID) (ledger.Claim, *roles.Merge, error)
	RequestMerge(ctx context.Context, via peer.ID, requested bool) error
	EndMergeGracePeriod(ctx context.Context) error
	Propose(ctx context.Context, t decisions.Txn) (uint64, error)
}

// Cluster lists the resources that users have created, and freezes their writes.
type Cluster interface {
	UserResources(ctx context.Context) ([]string, error)
	SetWriteFreeze(ctx context.Context, closed bool) error
}

// AdvanceGracePeriod counts down the period in which the site may be merged automatically. leaderFor is how long this
// node has been the coordinator.
func (m *Merger) AdvanceGracePeriod(ctx context.Context, leaderFor time.Duration) error {
	view := m.Merges.View()
	grace, inGrace, err := roles.Read[roles.MergeGracePeriod](view, roles.KeyMergeGracePeriod)
	if err != nil || !inGrace {
		return err
	}
	if what := roles.ManualChange(view); what != "" {
		return m.settle(ctx, what)
	}
	if leaderFor-m.graceElapsed < roles.MergeGraceStep {
		return nil
	}
	m.graceElapsed += roles.MergeGraceStep
	if grace.Value.StepsLeft--; grace.Value.StepsLeft < 1 {
		return m.settle(ctx, "the site is one hour old")
	}
	value, err := grace.Encode()
	if err == nil {
		_, err = m.Ledger.Propose(ctx, decisions.Txn{}.If(roles.KeyMergeGracePeriod, grace.Index).Set(roles.KeyMergeGracePeriod, value))
	}
	return err
}

func (m *Merger) settle(ctx context.Context, why string) error {
	if err := m.Merges.EndMergeGracePeriod(ctx); err != nil {
		return fmt.Errorf("end the merge grace period: %w", err)
	}
	m.Event("founding", "automatic merging is now disabled for this site", why)
	return nil
}

// BeginTerm resets the state if term, the start of this node's current term, has changed. Another coordinator may have
// undone the work of an earlier term.
func (m *Merger) BeginTerm(term time.Time) {
	if !m.term.Equal(term) {
		m.term, m.graceElapsed, m.frozenAt, m.unfrozen = term, 0, time.Time{}, false
	}
}

// TryMerge compares this site with another, and merges into it unless this site outranks it. It returns what the merge
// is waiting for, or nothing if this site remains.
func (m *Merger) TryMerge(
	ctx context.Context, s *site.Snapshot, via peer.ID, other ledger.Claim,
) (condition.List, error) {
	state := s.State
	if m.Merges.Claim().Outranks(other) {
		return nil, m.UnfreezeAPI(ctx, state)
	}
	pending := func(step condition.Condition) condition.List {
		return condition.List{condition.TypeSiteMerging.Pending(
			"This site is not in use yet, so it is about to merge into site {site}, which has the same token.",
			"site", other.Site.ID), step}
	}
	target, _, err := roles.Read[rollout.State](m.Merges.View(), roles.KeyRollout)
	if err != nil {
		return nil, err
	}
	frozen := !m.frozenAt.IsZero() && time.Since(m.frozenAt) >= apiFreezeDelay
	switch hasCluster := HasCluster(state); {
	case state.Replacement != nil:
		return pending(condition.TypeSiteMerging.Pending(
			"The merge is waiting for a node replacement or removal to finish.")), m.UnfreezeAPI(ctx, state)
	case len(target.Value.Leases) > 0:
		return pending(condition.TypeSiteMerging.Pending(
			"The merge is waiting for a node to finish rebooting.")), m.UnfreezeAPI(ctx, state)
	case !MissingSigners(s).IsZero():
		return pending(MissingSigners(s)), m.UnfreezeAPI(ctx, state)
	case hasCluster && state.Policy.ExternalDB != "":
		return nil, m.settle(ctx, "the cluster uses an external datastore")
	case hasCluster && !m.K3s.State().Serving:
		return pending(condition.TypeSiteMerging.Pending(
			"The merge is waiting for this node's API server, to check that the cluster is not in use.")), nil
	case hasCluster:
		resources, err := m.Cluster.UserResources(ctx)
		if err != nil {
			return pending(condition.TypeSiteMerging.Pending(
				"The merge is delayed, because the check for user-created Kubernetes resources failed: {error}.",
				"error", sanitize.Line(err.Error()))), nil
		}
		if len(resources) > 0 {
			return nil, errors.Join(m.settle(ctx, "the cluster has user-created resources: "+
				roles.JoinNames(resources)), m.UnfreezeAPI(ctx, state))
		}
	}
	if target.Value.Application.Mode == rollout.ModeTrial { // the freeze would make Helm fail
		return pending(condition.TypeSiteMerging.Pending("The merge is waiting for the application's health check, " +
			"to see whether it creates volumes.")), m.UnfreezeAPI(ctx, state)
	}
	if err := m.Merges.RequestMerge(ctx, via, false); err != nil {
		return pending(condition.TypeSiteMerging.Pending("The merge is waiting for the other site to accept it: {error}.",
			"error", sanitize.Line(err.Error()))), m.UnfreezeAPI(ctx, state)
	}
	if HasCluster(state) && !frozen {
		return pending(condition.TypeSiteMerging.Pending(
			"The Kubernetes API rejects changes by users while the merge is prepared.")), m.freezeAPI(ctx)
	}
	if err := Commit(ctx, m.Merges, other.Site.ID, false); err != nil &&
		!errors.Is(err, ledger.ErrConflict) { // the next run retries immediately
		return nil, errors.Join(err, m.UnfreezeAPI(ctx, state))
	}
	return pending(condition.MergeAwaitsSignatures.New()), nil
}

// MissingSigners returns a condition unless a majority of the masters is online to sign a merge. One of two masters can
// commit with the tiebreaker, but the tiebreaker cannot sign.
func MissingSigners(s *site.Snapshot) condition.Condition {
	masters := roles.Masters(s.View)
	var offline []roles.NodeID
	for _, id := range masters {
		if _, alive := s.LiveFacts(id); !alive && id != s.Self {
			offline = append(offline, id)
		}
	}
	online := len(masters) - len(offline)
	if online > len(masters)/2 {
		return condition.Condition{}
	}
	return condition.MergeLacksSigners.New("online", online, "total", len(masters), "master", offline[0])
}

// Commit commits the merge, which is the site's last ledger entry. It conflicts if the epoch has changed meanwhile,
// because the new cluster would be lost.
func Commit(ctx context.Context, l MergerLedger, into string, requested bool) error {
	view := l.View()
	genesis, _ := view.Genesis()
	value, err := roles.EncodeRecord(roles.Merge{Site: genesis.Site, Into: into, Manual: requested})
	if err != nil {
		return err
	}
	_, err = l.Propose(ctx,
		decisions.Txn{}.If(roles.KeyMerge, 0).If(roles.KeyEpoch, view.IndexOf(roles.KeyEpoch)).Set(roles.KeyMerge, value))
	return err
}

func (m *Merger) freezeAPI(ctx context.Context) error {
	if !m.frozenAt.IsZero() {
		return nil
	}
	m.unfrozen = false
	if err := m.Cluster.SetWriteFreeze(ctx, true); err != nil {
		return err
	}
	m.frozenAt = time.Now()
	time.AfterFunc(apiFreezeDelay, m.Changed)
	return nil
}

// UnfreezeAPI undoes freezeAPI and, once per term, any freeze that a previous coordinator left behind.
func (m *Merger) UnfreezeAPI(ctx context.Context, state roles.State) error {
	if m.unfrozen || !HasCluster(state) || !m.K3s.State().Serving {
		return nil
	}
	if err := m.Cluster.SetWriteFreeze(ctx, false); err != nil {
		return fmt.Errorf("unfreeze the Kubernetes API: %w", err)
	}
	m.unfrozen, m.frozenAt = true, time.Time{}
	return nil
}

// HasCluster reports whether the site's Kubernetes cluster has been initialised, and so may have been used.
func HasCluster(state roles.State) bool {
	return state.Policy.Kubernetes && state.CAHash() != ""
}
