package kubernetes

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// k3sStableDelay is how long K3s must serve before a master is considered recovered. With some wrong settings it
	// serves briefly before it exits.
	k3sStableDelay = 10 * time.Second
	// k3sRestartTimeout is how long a master may take to stop K3s after committing the start of its lease. It is
	// shorter than the timeout after which the coordinator abandons the lease.
	k3sRestartTimeout = 5 * time.Minute
	// renewRetryInterval is the pause after a restart that did not renew the certificates.
	renewRetryInterval = 24 * time.Hour
)

// Restarter is the [restart.Handler] for K3s on a master.
//
// K3s reads its settings and its agent token, and renews its certificates, only when it starts. All masters may need a
// restart at the same moment, so a serving K3s restarts only under a lease. The lease is held until K3s has served for
// a while, so if the new settings break K3s, no other master restarts. A K3s that is not serving needs no lease: three
// masters with a wrong setting have no quorum, and must get the corrected setting immediately.
//
// Only [Controller] starts and stops K3s. Apply therefore issues a permit, which that controller uses in its next run.
type Restarter struct {
	controller.Env

	Etcd interface {
		MoveLeader(ctx context.Context) error
	}

	mu           sync.Mutex
	needed       bool      // K3s waits for a permit
	permitted    bool      // a permit is issued and not used yet
	deadline     time.Time // of the permit
	servingSince time.Time
	stable       bool
}

// Request implements [restart.Handler].
func (r *Restarter) Request() restart.Request {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.needed || r.permitted {
		return restart.Request{}
	}
	return restart.Request{RestartRequest: rollout.RestartRequest{Subject: rollout.K3sRestart()}}
}

// Prepare implements [restart.Handler]. It starts the permit's timeout now, before the commit, because the commit may
// be slow.
func (r *Restarter) Prepare(context.Context, *site.Snapshot, rollout.Lease) (condition.Condition, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.deadline = time.Now().Add(k3sRestartTimeout)
	return condition.Condition{}, nil
}

// Apply implements [restart.Handler].
func (r *Restarter) Apply(context.Context, *site.Snapshot, rollout.Lease) (restart.Scope, error) {
	defer r.Changed()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.permitted, r.stable, r.servingSince = r.needed, false, time.Time{}
	return restart.ScopeNone, nil
}

// Settled implements [restart.Handler]. It reports whether K3s has served for a while.
func (r *Restarter) Settled() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stable
}

// takePermit uses up the permit, if there is a valid one.
func (r *Restarter) takePermit() (deadline time.Time, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ok = r.permitted && time.Now().Before(r.deadline)
	r.permitted, r.needed = false, r.needed && !ok
	return r.deadline, ok
}

// observe records the outcome of a run of [Controller]: whether K3s waits for a permit, and its state.
func (r *Restarter) observe(needed bool, state k3s.State) {
	r.mu.Lock()
	wasNeeded, wasStable := r.needed, r.stable
	r.needed, r.permitted = needed, r.permitted && needed
	// Do not require a Ready Node while another K3s restart is pending: that restart may be what fixes the node.
	isUp := state.Serving && (state.KubeletWorks() || !state.RestartReason.IsZero())
	switch {
	case !isUp || r.permitted:
		r.stable, r.servingSince = false, time.Time{}
	case r.servingSince.IsZero():
		r.servingSince = time.Now()
		time.AfterFunc(k3sStableDelay, r.Changed)
	case time.Since(r.servingSince) >= k3sStableDelay:
		r.stable = true
	}
	changed := r.needed != wasNeeded || r.stable != wasStable
	r.mu.Unlock()
	if changed {
		r.Changed()
	}
}

// shouldRenew reports whether K3s has to renew this node's certificates.
func (c *Controller) shouldRenew(now k3s.CertValidity) bool {
	return now.NeedsRenewal(time.Now()) && time.Since(c.renewedAt) >= renewRetryInterval
}

// restartIfPermitted restarts a serving K3s that is out of date. It reports whether that still needs a permit.
func (c *Controller) restartIfPermitted(ctx context.Context, s *site.Snapshot, spec k3s.Spec) (needed bool, err error) {
	reason := c.Distro.State().RestartReason
	if !reason.IsZero() {
		deadline, permitted := c.Restarter.takePermit()
		if !permitted {
			return true, nil
		}
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		if s.State.UsesEtcd() {
			_ = c.Restarter.Etcd.MoveLeader(ctx) // if it fails, writes pause for one election
		}
		spec.AllowRestart = true
		// The caller has already seen ErrIncomplete.
		if err := c.Distro.Apply(ctx, spec); err != nil && !errors.Is(err, k3s.ErrIncomplete) {
			return false, err
		}
	}
	if spec.RenewCerts {
		c.renewedAt = time.Now()
		reason = condition.First(reason, condition.K3sCertificatesExpiring.New())
	}
	if !reason.IsZero() {
		c.Event("kubernetes", "K3s restarted", reason.String())
	}
	return false, nil
}
