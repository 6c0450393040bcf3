package coordinator

import (
	"context"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/helm"
	"github.com/muster-edge/muster/roles/rollout"
)

// AddonObserver reads the state of K3s's own add-ons; *helm.Client implements it.
type AddonObserver interface {
	ObserveAddons(context.Context) ([]helm.Object, error)
}

// addonTimeout limits one observation, which delays the leases.
const addonTimeout = 10 * time.Second

// checkAddons returns the decision that begins or ends a [rollout.AddonCheck], if one is due with the planner's.
func (r *LeaseScheduler) checkAddons(
	ctx context.Context, view rollout.Input, planned []rollout.Decision, elapsed time.Duration,
) []rollout.Decision {
	r.addonWait += elapsed
	if !view.AwaitsAddons() {
		r.addonWait = 0
	}
	// An upgraded master has already changed the add-ons, so a later baseline would excuse what it broke.
	hasUpgraded := func(m *rollout.Machine) bool { return m.Master && view.State.Target.Matches(m.Running.Digest) }
	begins := view.NeedsAddonCheck(planned) && !slices.ContainsFunc(view.Machines, hasUpgraded)
	isDue := begins || view.AwaitsAddons()
	if r.Addons == nil || !isDue {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, addonTimeout)
	defer cancel()
	objects, err := r.Addons.ObserveAddons(ctx)
	objects = slices.DeleteFunc(objects, func(o helm.Object) bool { return o.NotReady == "" })
	if begins {
		if err != nil { // the image may be what repairs Kubernetes
			r.Log.Warn("cannot read the state of K3s's add-ons, so this upgrade does not check them", "error", err)
			return nil
		}
		var excused []string
		for _, o := range objects {
			excused = append(excused, addonName(o))
		}
		return []rollout.Decision{rollout.BeginAddonCheck{Excused: excused}}
	}
	problem := findAddonProblem(view, objects)
	if err != nil {
		problem = condition.AddonFailed.New("object", "Deployments and Jobs", "reason", err)
	}
	if problem.IsZero() || r.addonWait >= r.Deadline {
		return []rollout.Decision{rollout.EndAddonCheck{Problem: problem}}
	}
	return nil
}

func addonName(o helm.Object) string { return o.Kind + " " + o.Name }

// findAddonProblem returns the first of the unready objects that is not excused, and that no offline node explains.
func findAddonProblem(view rollout.Input, unready []helm.Object) condition.Condition {
	awaitsNode := func(p helm.Pod) bool {
		return slices.ContainsFunc(view.Machines, func(m *rollout.Machine) bool {
			return !m.Alive && (p.Node == "" || p.Node == m.Name)
		})
	}
	for _, o := range unready {
		reason := o.NotReady
		isFailing := func(p helm.Pod) bool { return p.NotReady != "" && !awaitsNode(p) }
		switch i := slices.IndexFunc(o.Pods, isFailing); {
		case slices.Contains(view.State.Addons.Excused, addonName(o)):
			continue
		case i >= 0:
			reason = o.Pods[i].NotReady
		case slices.ContainsFunc(o.Pods, awaitsNode):
			continue
		}
		return condition.AddonFailed.New("object", addonName(o), "reason", reason)
	}
	return condition.Condition{}
}
