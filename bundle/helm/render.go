package helm

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Check renders the charts in order, and changes nothing. It returns a [*ChartError] for the first that does not
// render, unless it only lacks an API that is still to come.
func (c *Client) Check(ctx context.Context, charts []Chart) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	if err := s.findHelm(ctx); err != nil {
		return err
	}
	flags := []string{"--include-crds"}
	for _, chart := range charts {
		objects, err := s.render(ctx, chart, flags...)
		if err != nil && !missingKind.MatchString(err.Error()) {
			return s.attribute(ctx, chart, err)
		}
		for _, api := range definedAPIs(objects) { // a later chart may require them
			flags = append(flags, "--api-versions", api)
		}
	}
	return nil
}

// render returns a chart's objects, hooks included. It first renders without the cluster, which would reject the kinds
// that are not defined yet. A chart that requires the cluster's APIs or objects gets a second attempt with it.
func (s *session) render(ctx context.Context, chart Chart, flags ...string) ([]object, error) {
	var version struct{ GitVersion string }
	if err := s.api.GetJSON(ctx, "/version", &version); err != nil {
		return nil, err
	}
	out, err := s.run(ctx, renderTimeout, "template", chart, nil,
		slices.Concat(flags, []string{"--kube-version", version.GitVersion})...)
	if errors.Is(err, errHelmFailed) {
		out, err = s.run(ctx, renderTimeout, "template", chart, nil,
			slices.Concat(flags, []string{"--dry-run=server", "--take-ownership"})...)
	}
	if err != nil {
		return nil, err
	}
	objects, err := parseManifest(out, chart.Namespace)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errHelmFailed, err)
	}
	return objects, nil
}

// definedAPIs returns what the CRDs among the objects add to a chart's .Capabilities.APIVersions.
func definedAPIs(objects []object) (apis []string) {
	for _, o := range objects {
		if o.groupKind() != kubeapi.KindCRD {
			continue
		}
		for defined := range crdVersions(o) {
			version, kind := defined.ToAPIVersionAndKind()
			apis = append(apis, version, version+"/"+kind)
		}
	}
	slices.Sort(apis)
	return apis
}
