package imagesource

import (
	"context"
	"fmt"
	"reflect"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// K3s reports the state of this node's K3s.
type K3s interface{ State() k3s.State }

// SiteResource rolls out the image that the Site resource in Kubernetes names, and writes the resource's status.
type SiteResource struct {
	controller.Env

	// Kubeconfig is the path of the kubeconfig for this node's API server.
	Kubeconfig string
	K3s        K3s
	Rollouts   Rollouts

	starter starter
	// failure is why the revision attempted could not be started.
	attempted revision
	failure   condition.Condition

	// The fields below belong to the term that began at leaderSince.
	leaderSince time.Time
	client      siteClient
	nextPoll    time.Time
}

const resourcePollInterval = 15 * time.Second

// Reconcile implements [controller.Reconciler].
func (c *SiteResource) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !c.leaderSince.Equal(s.LeaderSince) {
		c.client.close()
		c.leaderSince, c.nextPoll = s.LeaderSince, time.Time{}
	}
	if s.Settings.Follow != config.FollowSiteResource {
		return controller.Result{}, c.endPause(ctx, s)
	}
	return controller.Result{Next: resourcePollInterval}, c.poll(ctx, s)
}

// poll reads the resource if that is due, updates its status and applies its spec.
func (c *SiteResource) poll(ctx context.Context, s *site.Snapshot) error {
	if !s.State.Policy.Kubernetes || !c.K3s.State().Serving || time.Now().Before(c.nextPoll) {
		return nil
	}
	c.nextPoll = time.Now().Add(resourcePollInterval)
	o, exists, err := c.client.get(ctx, c.Kubeconfig)
	if err != nil || !exists {
		return err
	}
	applied := parseRevision(s.RolloutState.OriginRevisions[rollout.OriginSiteResource])
	if s.Rollout(time.Now()).IsReleaseDue() { // the configuration has only just delegated its release
		applied = revision{}
	}
	if err := c.updateStatus(ctx, o, s, applied); err != nil {
		return err
	}
	if o.revision() == applied || !o.untrustedReason(applied).IsZero() {
		return nil
	}
	return c.applySpec(ctx, s, o, applied)
}

// endPause ends a pause that the resource has set, once the site no longer follows it.
func (c *SiteResource) endPause(ctx context.Context, s *site.Snapshot) (err error) {
	if decisions := pauseDecisions(s.RolloutState, false); len(decisions) > 0 {
		_, err = s.CommitRollout(ctx, c.Ledger, decisions...)
	}
	return err
}

// updateStatus writes the status if it changed.
func (c *SiteResource) updateStatus(ctx context.Context, o siteObject, s *site.Snapshot, applied revision) error {
	var problem condition.Condition
	if next := o.revision(); next == c.attempted && next != applied {
		problem = c.failure
	}
	status := o.buildStatus(s.Rollout(time.Now()), applied, problem)
	if reflect.DeepEqual(status, o.Status) {
		return nil
	}
	return c.client.patchStatus(ctx, status)
}

// applySpec applies the current spec to the rollout.
func (c *SiteResource) applySpec(ctx context.Context, s *site.Snapshot, o siteObject, applied revision) error {
	next := o.revision()
	decisions := pauseDecisions(s.RolloutState, o.Spec.Paused)
	if next.specHash == applied.specHash {
		decisions = append(decisions, rollout.ObserveOrigin{Origin: rollout.OriginSiteResource, Revision: next.String()})
	}
	if len(decisions) > 0 {
		c.nextPoll = time.Time{} // apply the rest immediately
		committed, err := s.CommitRollout(ctx, c.Ledger, decisions...)
		if err != nil {
			return fmt.Errorf("apply the Site resource: %w", err)
		}
		if committed {
			c.Event("rollout", "applied the Site resource", next.String())
		}
		return nil
	}
	failure, err := c.starter.start(ctx, c.Env, c.Rollouts, s, api.RolloutRequest{
		Resource: next.String(), Target: &rollout.Image{Source: imageref.InRegistry(o.Spec.Image)},
	})
	if failure.IsZero() || !failure.Equal(c.failure) {
		c.nextPoll = time.Time{} // update the status immediately
	}
	c.attempted, c.failure = next, failure
	return err
}

// pauseDecisions returns the decisions that apply spec.paused. It never resumes a rollout that a user has paused, or
// that has halted.
func pauseDecisions(state rollout.State, wanted bool) []rollout.Decision {
	hold, held := state.Holds[""]
	switch {
	case wanted && !held:
		reason := condition.PausedBySiteResource.New().List()
		return []rollout.Decision{rollout.Hold{HoldInfo: rollout.HoldInfo{Reason: reason}}}
	case !wanted && hold.Reason.Has(condition.PausedBySiteResource):
		return []rollout.Decision{rollout.Unpause{}}
	}
	return nil
}
