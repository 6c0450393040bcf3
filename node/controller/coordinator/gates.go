package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/waitfor"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// gateTimeout limits one evaluation of all gates, which delays the other leases.
	gateTimeout = 10 * time.Second
	// gateRetryInterval is the pause after a gate has failed.
	gateRetryInterval = 4 * time.Second
)

// plan returns the planner's decisions. It evaluates the gates only once everything else is committed, and uses a pass
// only once, so no grant relies on what the cluster looked like before the previous lease was released.
func (r *LeaseScheduler) plan(ctx context.Context, view rollout.Input, gates rollout.Gates) []rollout.Decision {
	decisions := rollout.Next(view) // view.Gate is set whenever there are gates to evaluate
	isDue := view.GatedReboots()
	switch {
	case view.Gate.IsZero(), len(isDue) == 0:
		r.failedGate = condition.Condition{}
	case len(decisions) > 0, time.Since(r.gateFailedAt) < gateRetryInterval:
	case slices.Contains(slices.Collect(maps.Values(isDue)), true), !r.failedGate.IsZero(): // keep a shown failure current
		if r.failedGate = checkGates(ctx, r.Kubeconfig, gates); r.failedGate.IsZero() {
			view.Gate = condition.Condition{}
			decisions = rollout.Next(view)
		} else {
			r.gateFailedAt = time.Now()
		}
	}
	return decisions
}

// checkGates returns the first gate that fails, cannot be read or matches nothing.
func checkGates(ctx context.Context, kubeconfig string, gates rollout.Gates) condition.Condition {
	ctx, cancel := context.WithTimeout(ctx, gateTimeout)
	defer cancel()
	for _, g := range gates {
		if culprit, err := checkGate(ctx, kubeconfig, g); err != nil {
			return condition.WaitingForGate.New("object", culprit.Objects(), "reason", err)
		}
	}
	return condition.Condition{}
}

// checkGate returns why a gate fails, and the gate narrowed to the object that is at fault.
func checkGate(ctx context.Context, kubeconfig string, g rollout.Gate) (rollout.Gate, error) {
	wanted, err := waitfor.Parse(g.For)
	if err != nil {
		return g, err
	}
	isFound, culprit := false, g
	var failure error
	err = eachObject(ctx, kubeconfig, g, func(object json.RawMessage) {
		isFound = true
		if failure != nil {
			return
		}
		if failure = wanted.Check(object); failure != nil {
			var o metav1.PartialObjectMetadata
			_ = kubeapi.Decode(object, &o) // otherwise the message has no name
			culprit = rollout.Gate{Kind: g.Kind, Namespace: o.Namespace, Name: o.Name}
		}
	})
	if kubeapi.IgnoreAbsent(err) != nil {
		return g, fmt.Errorf("it cannot be read: %w", err)
	} else if err != nil || !isFound {
		return g, errors.New("there is no such object")
	}
	return culprit, failure
}

// eachObject calls do for each object that a gate selects.
func eachObject(ctx context.Context, kubeconfig string, g rollout.Gate, do func(json.RawMessage)) error {
	client, err := kubeapi.Open(kubeconfig, gateTimeout)
	if err != nil {
		return err
	}
	defer client.Close()
	path, _, err := (&kubeapi.Resolver{Client: client}).Locate(ctx, kubeapi.NewObject(g.APIVersion, g.Kind, g.Namespace, g.Name))
	if err != nil {
		return err
	}
	if g.Name == "" {
		return kubeapi.Each(ctx, client, path, g.Selector, kubeapi.WholeObjects, do)
	}
	object, err := client.Get(ctx, path)
	if err == nil {
		do(object)
	}
	return err
}
