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

// Resource has the site follow the resource Site, while this node is the coordinator.
type Resource struct {
	// Kubeconfig is the file by which this machine asks its API server, Serving whether that answers.
	Kubeconfig string
	Serving    func() bool
	// Start starts the rollout of an image as a person would on this master, unless the site is to run something else
	// by then than ExpectedDigest. The master fetches the image first.
	Start  func(context.Context, api.RolloutRequest) error
	Ledger site.Proposer
	Event  func(kind, what, reason string)
	Log    *slog.Logger

	server  server
	next    time.Time // when to look again
	pending attempt
}

// attempt is a revision that the site is to take, which may need many tries.
type attempt struct {
	revision revision
	instead  string    // the digest of the target when it was first seen
	again    time.Time // when to try again
	problem  string
}

const (
	lookEvery = 15 * time.Second
	tryAgain  = 5 * time.Minute
)

// Run looks at the resource, has the site follow it, and says there what came of it.
func (c *Resource) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if s.LeaderSince.IsZero() || !s.State.Policy.Kubernetes {
		c.server.close()
		c.next, c.pending = time.Time{}, attempt{}
		return nil, nil
	}
	if !c.Serving() || time.Now().Before(c.next) {
		return nil, nil
	}
	c.next = time.Now().Add(lookEvery)
	o, there, err := c.server.read(ctx, c.Kubeconfig)
	if err != nil || !there {
		return nil, err
	}
	taken := readRevision(s.RolloutState.OriginRevisions[rollout.OriginSiteResource])
	if err := c.say(ctx, o, s, taken); err != nil {
		return nil, err
	}
	if o.revision() == taken || o.doubt(taken) != "" {
		return nil, nil
	}
	return nil, c.take(ctx, s, o, taken)
}

// say writes the status if it changed.
func (c *Resource) say(ctx context.Context, o object, s *site.Snapshot, taken revision) error {
	problem := ""
	if next := o.revision(); next == c.pending.revision && next != taken {
		problem = c.pending.problem
	}
	said := o.answer(s.Rollout(time.Now()), taken, problem)
	if reflect.DeepEqual(said, o.Status) {
		return nil
	}
	return c.server.answer(ctx, said)
}

// take has the site follow what the spec says now.
func (c *Resource) take(ctx context.Context, s *site.Snapshot, o object, taken revision) error {
	next, target := o.revision(), s.RolloutState.Target.Digest
	if c.pending.revision != next {
		c.pending = attempt{revision: next, instead: target}
	}
	made := pause(s.RolloutState, o.Spec.Paused)
	// Somebody who decided something else meanwhile has spoken later than the spec.
	if next.system == taken.system || target != c.pending.instead {
		made = append(made, rollout.ObserveOrigin{Origin: rollout.OriginSiteResource, Revision: next.String()})
	}
	if len(made) > 0 {
		c.next = time.Time{} // the rest follows at once
		committed, err := s.CommitRollout(ctx, c.Ledger, made...)
		if err != nil {
			return fmt.Errorf("follow the resource Site: %w", err)
		}
		if committed {
			c.Event("rollout", "the site follows its resource in Kubernetes", next.String())
		}
		return nil
	}
	if time.Now().Before(c.pending.again) {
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
		c.pending.problem, c.pending.again = err.Error(), time.Now().Add(tryAgain)
	}
	c.next = time.Time{}
	return nil
}

// pausedHere is why the site is held when the spec says so. Who pauses it on a machine has another reason.
const pausedHere = "the resource Site in Kubernetes says so (paused)"

func pause(now rollout.State, wanted bool) []rollout.Decision {
	hold, held := now.Holds[""]
	switch {
	case wanted && !held:
		return []rollout.Decision{rollout.Hold{HoldInfo: rollout.HoldInfo{Reason: pausedHere}}}
	case !wanted && hold.Reason == pausedHere:
		return []rollout.Decision{rollout.Resume{}}
	}
	return nil
}
