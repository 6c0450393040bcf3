package helm

import (
	"context"
	"encoding/json"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

const kindCRD = "CustomResourceDefinition.apiextensions.k8s.io"

// isOutdated reports whether the cluster may have a newer definition than this CRD, which is then not applied. An older
// schema prunes fields from stored objects, and the API server refuses one that lacks a version in which any is stored.
func (u *upgrade) isOutdated(ctx context.Context, crd object) (bool, error) {
	var live struct {
		Status struct{ StoredVersions []string }
	}
	if _, err := u.get(ctx, crd, &live); err != nil {
		return false, kubeapi.IgnoreAbsent(err)
	}
	defined := crdVersions(crd)
	isLacking := func(version string) bool { return !slices.Contains(defined, version) }
	return u.opts.KeepCRDs || slices.ContainsFunc(live.Status.StoredVersions, isLacking), nil
}

func crdVersions(crd object) (names []string) {
	versions, _, _ := unstructured.NestedSlice(crd.Object, "spec", "versions")
	for _, version := range versions {
		fields, _ := version.(map[string]any)
		if name, ok := fields["name"].(string); ok {
			names = append(names, name)
		}
	}
	return names
}

// applyCRDs applies the crds directories of a chart and its enabled subcharts. Helm never upgrades them.
func (u *upgrade) applyCRDs(ctx context.Context) error {
	all, err := u.render(ctx, u.chart, "--include-crds")
	crds := only(all, func(o object) bool { return o.groupKind() == kindCRD })
	if err != nil || len(crds) == 0 {
		return err
	}
	templated, err := u.render(ctx, u.chart)
	if err != nil {
		return err
	}
	var paths []string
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
		paths = append(paths, path)
	}
	return u.awaitEstablished(ctx, paths)
}

// awaitEstablished waits until the API server serves the CRDs, for up to 30 seconds. Helm reports those that are late.
func (s *session) awaitEstablished(ctx context.Context, paths []string) error {
	const attempts = 120
	s.resolver = kubeapi.Resolver{Client: s.api} // there are new kinds
	for attempt := 0; len(paths) > 0 && attempt < attempts; {
		var crd liveObject
		if err := s.api.GetJSON(ctx, paths[0], &crd); err != nil {
			return err
		}
		if crd.condition("Established", "True") != "" {
			paths = paths[1:]
			continue
		}
		attempt++
		if err := process.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}
