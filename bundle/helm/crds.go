package helm

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// isOutdated reports whether the cluster may have a newer definition than this CRD, which is then not applied. An older
// schema prunes fields from stored objects, and the API server refuses one that lacks a version in which any is stored.
func (u *upgrade) isOutdated(ctx context.Context, crd object) (bool, error) {
	var live struct {
		Status struct{ StoredVersions []string }
	}
	if _, err := u.get(ctx, crd, &live); err != nil {
		return false, kubeapi.IgnoreAbsent(err)
	}
	lacking := live.Status.StoredVersions
	for defined := range crdVersions(crd) {
		lacking = slices.DeleteFunc(lacking, func(version string) bool { return version == defined.Version })
	}
	return u.opts.KeepCRDs || len(lacking) > 0, nil
}

// crdVersions returns whether each version of a CRD is served.
func crdVersions(crd object) map[schema.GroupVersionKind]bool {
	served := map[schema.GroupVersionKind]bool{}
	group, _, _ := unstructured.NestedString(crd.Object, "spec", "group")
	kind, _, _ := unstructured.NestedString(crd.Object, "spec", "names", "kind")
	versions, _, _ := unstructured.NestedSlice(crd.Object, "spec", "versions")
	for _, version := range versions {
		fields, _ := version.(map[string]any)
		if name, ok := fields["name"].(string); ok {
			served[schema.GroupVersionKind{Group: group, Version: name, Kind: kind}], _ = fields["served"].(bool)
		}
	}
	return served
}

// applyCRDs applies the crds directories of a chart and its enabled subcharts. Helm never upgrades them.
func (u *upgrade) applyCRDs(ctx context.Context) error {
	all, err := u.render(ctx, u.chart, "--include-crds")
	crds := only(all, func(o object) bool { return o.groupKind() == kubeapi.KindCRD })
	if err != nil || len(crds) == 0 {
		return err
	}
	templated, err := u.render(ctx, u.chart)
	if err != nil {
		return err
	}
	served := map[schema.GroupVersionKind]bool{}
	for _, o := range without(crds, templated) {
		if isOutdated, err := u.isOutdated(ctx, o); err != nil {
			return err
		} else if isOutdated {
			continue
		}
		o.SetNamespace("")
		path := "/apis/" + o.GetAPIVersion() + "/customresourcedefinitions/" + o.GetName()
		body, err := json.Marshal(o.Object)
		if err == nil {
			err = u.api.Apply(ctx, path, body)
		}
		if err != nil {
			return err
		}
		maps.Copy(served, crdVersions(o))
	}
	return u.resolver.Await(ctx, served) // Helm reports the kinds that are late
}
