package admin

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// helmRelease identifies an installation of a chart.
type helmRelease struct{ namespace, name string }

// isHelm reports whether a field manager is Helm's. It writes a chart's objects as "helm" and the release record as
// "Helm"; its plugins use names such as "helm-set-status".
func isHelm(manager string) bool { return strings.HasPrefix(strings.ToLower(manager), "helm") }

// release returns the release that Helm wrote the object for, or the zero value.
func (o object) release() helmRelease {
	// Controllers copy a Deployment's annotations to its ReplicaSets.
	if !slices.ContainsFunc(o.ManagedFields, func(f metav1.ManagedFieldsEntry) bool { return isHelm(f.Manager) }) {
		return helmRelease{}
	}
	if o.Labels["owner"] == "helm" { // the release record
		return helmRelease{o.Namespace, o.Labels["name"]}
	}
	return helmRelease{o.Annotations["meta.helm.sh/release-namespace"], o.Annotations["meta.helm.sh/release-name"]}
}

// isBundledRelease reports whether the object is the record of a release that Muster has installed from a bundle.
// Package bundle/helm sets the label.
func (o object) isBundledRelease() bool {
	return o.Labels["owner"] == "helm" && o.Labels["muster/chart"] != ""
}

// dropChartReleases deletes the releases that K3s installed for a HelmChart. A HelmChart that a user created counts as
// use by itself.
func (c apiClient) dropChartReleases(ctx context.Context, releases map[helmRelease]string) error {
	if len(releases) == 0 {
		return nil
	}
	type helmChart struct {
		metav1.ObjectMeta `json:"metadata"`

		Spec struct{ TargetNamespace string }
	}
	err := kubeapi.Each(ctx, c.Client, upstream.HelmChartsPath, "", kubeapi.WholeObjects, func(chart helmChart) {
		delete(releases, helmRelease{cmp.Or(chart.Spec.TargetNamespace, chart.Namespace), chart.Name})
	})
	if kubeapi.IsStatus(err, http.StatusNotFound) { // --disable-helm-controller
		return nil
	}
	return err
}
