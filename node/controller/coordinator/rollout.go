package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// LeaseScheduler grants and releases restart leases for upgrades, reboots, configurations and K3s. It commits the
// decisions of the rollout planner. Its state lasts for one term.
type LeaseScheduler struct {
	controller.Env

	// Application may be nil.
	Application interface{ HasCheckedTarget(*site.Snapshot) bool }
	// Workloads may be nil; *workloadtrial.Assessor implements it.
	Workloads interface {
		Assess(context.Context, *site.Snapshot, rollout.Input) rollout.Assessment
	}
	// Kubeconfig is used to evaluate upgrade.wait_for.
	Kubeconfig string

	failedGate   condition.Condition // for display; a grant always needs a new evaluation
	gateFailedAt time.Time
	timers       rollout.StepTimers
	lastTick     time.Time // when the timers were last advanced
	ingress      ingressCheck
}

// Reconcile implements [controller.Reconciler].
func (r *LeaseScheduler) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	now := time.Now()
	if r.timers == nil {
		r.timers, r.lastTick = rollout.StepTimers{}, now
		r.ingress = ingressCheck{probe: k3s.IsKubeletReachable, wasReachable: map[string]bool{}}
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
	r.timers.Advance(view, now.Sub(r.lastTick))
	r.lastTick = now
	var wait condition.Condition
	if r.Workloads != nil {
		view.Workloads = r.Workloads.Assess(ctx, s, view)
		wait = view.Workloads.Reason()
	}
	decisions := r.plan(ctx, view, s.Settings.Gates)
	// Publish what holds up a change, so that every node can show it.
	gate := r.failedGate
	result := controller.Result{Conditions: warnings, Facts: func(f *site.Facts) {
		f.Rollout.Gate = gate
		f.Rollout.WorkloadWait = wait
	}}
	// A lease that earlier decisions make due waits for the next run, because the workloads were not assessed for it.
	if i := slices.IndexFunc(decisions, beginsLease); i > 0 && r.Workloads != nil {
		decisions = decisions[:i]
	}
	if len(decisions) == 0 {
		return result, nil
	}
	if s.State.Policy.Kubernetes {
		r.ingress.recordBaseline(ctx, s.State.Addresses, decisions)
	}
	committed, err := s.CommitRollout(ctx, r.Ledger, decisions...)
	if err != nil {
		return result, fmt.Errorf("rollout: %w", err)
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
	return result, nil
}

// beginsLease reports whether a decision grants a lease, or records the baseline for one.
func beginsLease(d rollout.Decision) bool {
	_, isGrant := d.(rollout.GrantLease)
	set, _ := d.(rollout.SetTrial)
	return isGrant || !set.Trial.IsZero()
}
