package coordinator

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// LeaseScheduler runs the rollout planner, and commits its decisions about restart leases.
type LeaseScheduler struct {
	controller.Env

	// Application may be nil.
	Application interface{ HasCheckedTarget(*site.Snapshot) bool }
	// Addons may be nil. Deadline is how long they may take to become ready after an upgrade.
	Addons   AddonObserver
	Deadline time.Duration

	// The fields below belong to the term that began at leaderSince.
	leaderSince time.Time
	timers      rollout.StepTimers
	lastTick    time.Time // when the timers were last advanced
	ingress     ingressCheck
	addonWait   time.Duration // since the verdict on the add-ons became due
}

// Info implements [controller.Controller].
func (*LeaseScheduler) Info() controller.Info {
	return controller.Info{
		Name: "rollout", Scope: controller.Coordinator, Period: 5 * time.Second, WatchesStaging: true,
		Description:  "Grants and releases restart leases for upgrades, reboots, configurations and K3s.",
		WatchesPeers: true,
	}
}

// Reconcile implements [controller.Controller].
func (r *LeaseScheduler) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	now := time.Now()
	if r.timers == nil || !r.leaderSince.Equal(s.LeaderSince) {
		r.leaderSince, r.timers, r.lastTick = s.LeaderSince, rollout.StepTimers{}, now
		r.ingress = ingressCheck{probe: k3s.IsKubeletReachable, wasReachable: map[string]bool{}}
		r.addonWait = 0
	}
	view := s.Rollout(now)
	if r.Application != nil && !r.Application.HasCheckedTarget(s) {
		for _, m := range view.Machines {
			if m.ID == view.Coordinator {
				m.Applications = nil // its staging is not complete until the charts are known to render
			}
		}
	}
	var warnings condition.List
	if s.State.Policy.Kubernetes {
		warnings = r.ingress.verify(ctx, s.State.Addresses, view)
	}
	view.Timers = r.timers
	elapsed := now.Sub(r.lastTick)
	r.timers.Advance(view, elapsed)
	r.lastTick = now
	decisions := rollout.Next(view)
	decisions = append(decisions, r.checkAddons(ctx, view, decisions, elapsed)...)
	if len(decisions) == 0 {
		return warnings, nil
	}
	if s.State.Policy.Kubernetes {
		r.ingress.recordBaseline(ctx, s.State.Addresses, decisions)
	}
	committed, err := s.CommitRollout(ctx, r.Ledger, decisions...)
	if err != nil {
		return nil, fmt.Errorf("rollout: %w", err)
	}
	if committed {
		for _, d := range decisions {
			kind := "rollout"
			if view.State.IsAboutRequest(d) {
				kind = "reboot"
			}
			site.LogDecisions(r.Log, r.Event, kind, d.Describe(view.Name))
			view.State = rollout.Apply(view.State, d)
		}
	}
	return warnings, nil
}
