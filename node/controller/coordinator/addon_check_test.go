package coordinator

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/helm"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles/rollout"
)

type fakeAddons struct {
	objects []helm.Object
	err     error
}

func (f *fakeAddons) ObserveAddons(context.Context) ([]helm.Object, error) {
	return slices.Clone(f.objects), f.err
}

func TestCheckAddons_HaltsOnlyForWhatTheUpgradeBroke(t *testing.T) {
	ready := fakeAddons{objects: []helm.Object{{Kind: "Deployment", Name: "traefik"}}}
	brokenOn := func(node string) fakeAddons {
		pods := []helm.Pod{{Node: node, NotReady: "CrashLoopBackOff"}}
		return fakeAddons{objects: []helm.Object{{Kind: "Deployment", Name: "traefik", NotReady: "0/1", Pods: pods}}}
	}
	down := fakeAddons{err: errors.New("connection refused")}
	for name, tc := range map[string]struct {
		before, after fakeAddons
		halts         bool
	}{
		"ready":              {before: ready, after: ready},
		"disabled":           {},
		"broken before":      {before: brokenOn("m1"), after: brokenOn("m1")},
		"no API before":      {before: down, after: brokenOn("m1")},
		"on an offline node": {before: ready, after: brokenOn("w1")},
		"broken":             {before: ready, after: brokenOn("m1"), halts: true},
		"new and broken":     {after: brokenOn("m1"), halts: true},
		"unreadable":         {before: ready, after: down, halts: true},
	} {
		t.Run(name, func(t *testing.T) {
			image := rollout.Image{Digest: "v2"}
			master := &rollout.Machine{ID: "m1", Name: "m1", Master: true, Alive: true, HealthyFor: time.Hour}
			view := rollout.Input{Machines: []*rollout.Machine{master, {ID: "w1", Name: "w1"}}}
			view.State.Target = image
			r := &LeaseScheduler{Env: controllertest.Env(nil), Addons: &tc.before, Deadline: 10 * time.Minute}
			step := func(planned ...rollout.Decision) {
				planned = append(planned, r.checkAddons(t.Context(), view, planned, time.Minute)...)
				view.State = rollout.Apply(view.State, planned...)
			}
			step(rollout.GrantUpgrade("m1", image))
			r.Addons, master.Running = &tc.after, image
			step(rollout.ReleaseLease{ID: "m1"})
			for range 9 {
				step()
			}
			require.False(t, view.State.IsHalted(), "the deadline has not passed")
			require.Equal(t, tc.halts, view.AwaitsAddons())
			step()
			require.Equal(t, tc.halts, view.State.HaltReason.Has(condition.AddonFailed))
		})
	}
}

func TestCheckAddons_TakesNoBaselineAfterAMasterHasUpgraded(t *testing.T) {
	image := rollout.Image{Digest: "v2"}
	first := &rollout.Machine{ID: "m1", Master: true, Alive: true}
	view := rollout.Input{Machines: []*rollout.Machine{first, {ID: "m2", Master: true, Alive: true}}}
	view.State.Target = image
	r := &LeaseScheduler{Env: controllertest.Env(nil), Addons: &fakeAddons{}}
	planned := []rollout.Decision{rollout.GrantUpgrade("m2", image)}
	require.NotEmpty(t, r.checkAddons(t.Context(), view, planned, 0))
	first.Running = image
	require.Empty(t, r.checkAddons(t.Context(), view, planned, 0))
}
