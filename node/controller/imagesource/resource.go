package imagesource

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// SiteResource has the site follow the resource Site, while this node is the coordinator.
type SiteResource struct {
	// Kubeconfig is the file by which this machine asks its API server, Serving whether that answers.
	Kubeconfig string
	Serving    func() bool
	// Start starts the rollout of an image as a person would on this master, unless the site is to run something else
	// by then than ExpectedDigest. The master fetches the image first.
	Start  func(context.Context, api.RolloutRequest) error
	Ledger site.Proposer
	Event  func(kind, what, reason string)
	Log    *slog.Logger

	client   siteClient
	nextPoll time.Time // when to look again
	pending  attempt
}

// attempt is a revision that the site is to take, which may need many tries.
type attempt struct {
	revision       revision
	previousTarget string    // the digest of the target when it was first seen
	retryAt        time.Time // when to try again
	lastError      string
}

const (
	resourcePollInterval  = 15 * time.Second
	resourceRetryInterval = 5 * time.Minute
)

// Run looks at the resource, has the site follow it, and says there what came of it.
func (c *SiteResource) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if !s.IsCoordinator() || !s.State.Policy.Kubernetes {
		c.client.close()
		c.nextPoll, c.pending = time.Time{}, attempt{}
		return nil, nil
	}
	if !c.Serving() || time.Now().Before(c.nextPoll) {
		return nil, nil
	}
	c.nextPoll = time.Now().Add(resourcePollInterval)
	o, exists, err := c.client.get(ctx, c.Kubeconfig)
	if err != nil || !exists {
		return nil, err
	}
	applied := parseRevision(s.RolloutState.OriginRevisions[rollout.OriginSiteResource])
	if err := c.updateStatus(ctx, o, s, applied); err != nil {
		return nil, err
	}
	if o.revision() == applied || o.untrustedReason(applied) != "" {
		return nil, nil
	}
	return nil, c.applySpec(ctx, s, o, applied)
}

// updateStatus writes the status if it changed.
func (c *SiteResource) updateStatus(ctx context.Context, o siteObject, s *site.Snapshot, applied revision) error {
	problem := ""
	if next := o.revision(); next == c.pending.revision && next != applied {
		problem = c.pending.lastError
	}
	status := o.buildStatus(s.Rollout(time.Now()), applied, problem)
	if reflect.DeepEqual(status, o.Status) {
		return nil
	}
	return c.client.patchStatus(ctx, status)
}

// applySpec has the site follow what the spec says now.
func (c *SiteResource) applySpec(ctx context.Context, s *site.Snapshot, o siteObject, applied revision) error {
	next, target := o.revision(), s.RolloutState.Target.Digest
	if c.pending.revision != next {
		c.pending = attempt{revision: next, previousTarget: target}
	}
	decisions := pauseDecisions(s.RolloutState, o.Spec.Paused)
	// Somebody who decided something else meanwhile has spoken later than the spec.
	if next.specHash == applied.specHash || target != c.pending.previousTarget {
		decisions = append(decisions, rollout.ObserveOrigin{Origin: rollout.OriginSiteResource, Revision: next.String()})
	}
	if len(decisions) > 0 {
		c.nextPoll = time.Time{} // the rest follows at once
		committed, err := s.CommitRollout(ctx, c.Ledger, decisions...)
		if err != nil {
			return fmt.Errorf("follow the resource Site: %w", err)
		}
		if committed {
			c.Event("rollout", "the site follows its resource in Kubernetes", next.String())
		}
		return nil
	}
	if time.Now().Before(c.pending.retryAt) {
		return nil
	}
	wanted := rollout.Target{
		Image: rollout.Image{Source: "oci:" + strings.TrimPrefix(o.Spec.Image, "oci:")}, LimitRate: s.RolloutState.Target.LimitRate,
	}
	err := wanted.Window.UnmarshalText([]byte(o.Spec.Window))
	if err == nil {
		err = c.Start(ctx, api.RolloutRequest{
			Action: api.RolloutStart, Target: &wanted, Resource: next.String(), ExpectedDigest: target,
		})
	}
	if err != nil {
		c.Log.Warn("the site cannot take the image that its resource in Kubernetes names", "error", err)
		c.pending.lastError, c.pending.retryAt = err.Error(), time.Now().Add(resourceRetryInterval)
	}
	c.nextPoll = time.Time{}
	return nil
}

// pausedBySpecReason is why the site is held when the spec says so. Who pauses it on a machine has another reason.
const pausedBySpecReason = "the resource Site in Kubernetes says so (paused)"

func pauseDecisions(state rollout.State, wanted bool) []rollout.Decision {
	hold, held := state.Holds[""]
	switch {
	case wanted && !held:
		return []rollout.Decision{rollout.Hold{HoldInfo: rollout.HoldInfo{Reason: pausedBySpecReason}}}
	case !wanted && hold.Reason == pausedBySpecReason:
		return []rollout.Decision{rollout.Resume{}}
	}
	return nil
}
