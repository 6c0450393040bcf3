package restart

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Reboot is the [Handler] for `muster node reboot`.
type Reboot struct {
	controller.Env

	Store *Store
	Slots interface {
		// NextBoot returns the digest of the new image that the next boot will try, or "" if there is none.
		NextBoot(ctx context.Context) string
	}
	Image         interface{ HasPassed() bool }
	Configuration interface{ OnTrial() bool }
}

// Request implements [Handler].
func (r *Reboot) Request() Request {
	return Request{RestartRequest: r.Store.RebootRequest(), Reboots: true}
}

// Prepare implements [Handler]. If a different image was installed since the request, the node requests a new lease for
// that image, because it may already have failed on another node.
func (r *Reboot) Prepare(ctx context.Context, _ *site.Snapshot, lease rollout.Lease) (condition.Condition, error) {
	subject := rollout.Reboot(r.Slots.NextBoot(ctx))
	if subject == lease.Subject {
		return condition.Condition{}, nil
	}
	defer r.Changed()
	return queued(subject), r.Store.update(func(saved *record) error {
		if !saved.Reboot.IsZero() {
			saved.Reboot.Subject = subject
		}
		return nil
	})
}

// Apply implements [Handler]. The request does not survive a boot, so a power cut also satisfies it.
func (r *Reboot) Apply(context.Context, *site.Snapshot, rollout.Lease) (Scope, error) {
	if r.Store.RebootRequest().IsZero() {
		return ScopeNone, nil
	}
	return ScopeMachine, nil
}

// Settled implements [Handler]. It reports whether neither the image nor the configuration is on trial.
func (r *Reboot) Settled() bool { return r.Image.HasPassed() && !r.Configuration.OnTrial() }

// RequestReboot requests a lease to reboot the machine. It returns [ErrRestarting] if a reboot is under way.
func (c *Controller) RequestReboot(ctx context.Context, s *site.Snapshot, req api.RebootRequest) (api.RebootState, error) {
	isRecovering := s.OwnLease(rollout.KindReboot).Started && c.currentStatus().completed == 0
	if isRecovering && c.Store.RebootRequest().IsZero() {
		// The site already treats this node as unavailable, so it must not wait for its own lease.
		return api.RebootState{Conditions: condition.RestartRecovering.New().List().Explain(nil)}, nil
	}
	isHeldUp := !c.currentStatus().budgetProblem.IsZero()
	if req.IgnoreBudgets {
		c.budgetsIgnoredAt.Store(new(time.Now()))
		c.Event("reboot", "a reboot within the next hour overrides PodDisruptionBudgets", "")
	}
	if liftsBlock := req.IgnoreBudgets && isHeldUp; liftsBlock && !req.Now && c.Store.RebootRequest().IsZero() {
		c.Changed()
		return api.RebootState{Requested: true}, nil
	}
	request := rollout.RestartRequest{Subject: rollout.Reboot(c.Reboot.Slots.NextBoot(ctx)), Force: req.Force, Now: req.Now}
	if err := c.Store.setRebootRequest(request); err != nil {
		return api.RebootState{}, err
	}
	c.Event("reboot", "reboot requested", "")
	c.Changed()
	return api.RebootState{Requested: true, Conditions: c.waitReason(s).List().Explain(c.Names())}, nil
}

// ResetDrain undoes [api.RebootRequest.IgnoreBudgets] and ends a postponement, after a reboot was cancelled.
func (c *Controller) ResetDrain() {
	c.budgetsIgnoredAt.Store(nil)
	c.cancelled.Store(true)
}
