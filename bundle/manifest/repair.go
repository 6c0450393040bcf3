package manifest

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/k3s/drift"
)

// Repair makes the cluster match the installed releases of some charts, and restarts the workloads whose inputs have
// changed since their own chart was applied. It leaves alone what matches, and fields that no chart sets.
//
// An object that cannot be restored is skipped, because an observation reports its effect. A restart that is refused is
// a [*helm.ChartError], because the change would otherwise pass untested.
func (c *Client) Repair(ctx context.Context, charts []helm.Chart) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	manifests := make([][]object, len(charts))
	for i, chart := range charts {
		if manifests[i], err = c.Objects(ctx, chart.ID); err != nil {
			return err
		}
	}
	for _, inputs := range []bool{true, false} { // a workload may use an input of a later chart
		for i, chart := range charts {
			for _, o := range manifests[i] {
				if isInput(o) != inputs {
					continue
				}
				if err := s.stamp(ctx, o, map[string]object{}); err != nil {
					return err
				}
				if err := errors.Join(s.repair(ctx, chart, o), s.restart(ctx, chart, o)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// restart gives a workload in the cluster the stamp that it has in the manifest.
func (s *session) restart(ctx context.Context, chart helm.Chart, o object) error {
	if stampOf(o) == "" {
		return nil
	}
	live, path, err := s.get(ctx, o)
	if live == nil || stampOf(live) == stampOf(o) {
		return err
	}
	if err := s.checkClaims(ctx, chart, o); err != nil {
		return err
	}
	patch := map[string]any{}
	setStamp(patch, stampOf(o))
	if err = s.send(ctx, http.MethodPatch, path, patch); isRefused(err) {
		return &helm.ChartError{Chart: chart.Name, Kind: helm.Pending, Message: "the API server refuses to restart the " + nameOf(o)}
	}
	return err
}

// repair restores one object. It fails only if the API server does not answer.
func (s *session) repair(ctx context.Context, chart helm.Chart, o object) error {
	live, path, err := s.get(ctx, o)
	if live != nil {
		chooseReplicas(o, live)
	}
	if err == nil && path != "" && needsRepair(o, live) {
		s.log.Info("restoring an object", "release", chart.ID.String(), "object", nameOf(o))
		if err = s.checkClaims(ctx, chart, o); err == nil {
			err = s.write(ctx, chart.ID, path, o, live)
		}
	}
	if vanished, ok := errors.AsType[*helm.ChartError](err); ok {
		s.log.Warn("cannot restore an object", "object", nameOf(o), "error", vanished)
		return nil
	}
	if isRefused(err) { // the message may quote a value
		s.log.Warn("the API server refuses to restore an object", "object", nameOf(o))
		return nil
	}
	return err
}

// managedByLabel is set by Helm on every object, whatever the chart declares.
const managedByLabel = "app.kubernetes.io/managed-by"

// write applies an object as Helm would.
func (s *session) write(ctx context.Context, release helm.ID, path string, o, live object) error {
	const ownerName, ownerNamespace = "meta.helm.sh/release-name", "meta.helm.sh/release-namespace"
	if owner := annotation(live, ownerName); owner != "" && owner != release.Name {
		return nil // another release has adopted it
	}
	notes := mapAt(o.Object, "metadata", "annotations")
	notes[ownerName] = release.Name
	notes[ownerNamespace] = release.Namespace
	mapAt(o.Object, "metadata", "labels")[managedByLabel] = "Helm"
	if isInput(o) {
		tag(o, live)
	}
	body, err := json.Marshal(o.Object)
	if err != nil {
		return err
	}
	if err = s.api.ApplyAs(ctx, "helm", path, body); isRefused(err) && live != nil {
		// Server-side apply merges lists, so it adds a port beside the edited one of the same name.
		_, err = s.api.Do(ctx, http.MethodPatch, path, body)
	}
	return err
}

// chooseReplicas never scales down: an autoscaler may have added replicas, and removing one may delete its claim. It
// starts a workload that was stopped, even if the chart leaves the number open.
func chooseReplicas(o, live object) {
	have, _ := replicasOf(live)
	if want, isSet := replicasOf(o); isSet {
		mapAt(o.Object, "spec")["replicas"] = max(want, have)
	} else if isWorkload(o) && isStopped(live) {
		mapAt(o.Object, "spec")["replicas"] = 1.0
	}
}

func replicasOf(o object) (n float64, isSet bool) {
	n, isSet, _ = unstructured.NestedNumberAsFloat64(o.Object, "spec", "replicas")
	return n, isSet
}

// completedElsewhere are the kinds that controllers, hooks and later versions rightly change.
var completedElsewhere = []string{
	kindClaim, "PersistentVolume", "CustomResourceDefinition.apiextensions.k8s.io", "APIService.apiregistration.k8s.io",
	"ValidatingWebhookConfiguration.admissionregistration.k8s.io", "MutatingWebhookConfiguration.admissionregistration.k8s.io",
}

func needsRepair(o, live object) bool {
	switch {
	case kindOf(o) == "Job.batch": // it has run before
		return false
	case live == nil:
		return true
	case slices.Contains(completedElsewhere, kindOf(o)):
		return false
	case hookEvents(o) != "": // a copy of the whole input
		return !maps.Equal(drift.Data(o), drift.Data(live))
	case isInput(o):
		return drift.Find(o, live) != ""
	}
	declared := o.DeepCopy()
	declared.SetNamespace("") // its kind may have none
	delete(declared.Object, "status")
	unstructured.RemoveNestedField(declared.Object, "metadata", "labels", managedByLabel)
	return !drift.Includes(live.Object, declared.Object)
}
