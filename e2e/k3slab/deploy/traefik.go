package deploy

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// What remains of a chart's installation, by field manager. k3s-io/helm-controller creates an account with
// cluster-admin for the job, and the job's Helm stores the release under its user agent, "Helm/VERSION".
const (
	jobAccount = `
apiVersion: v1
kind: ServiceAccount
metadata: {name: helm-CHART, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: helm-kube-system-CHART}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: helm-CHART, namespace: kube-system}]
---`
	release = `
apiVersion: v1
kind: Secret
type: helm.sh/release.v1
metadata:
  name: sh.helm.release.v1.CHART.v1
  namespace: kube-system
  labels: {name: CHART, owner: helm, status: deployed, version: "1"}
---`
)

// recordTraefikReleases creates or deletes the records of Traefik's two charts. It stands in for the Helm
// controller.
func (c *Controller) recordTraefikReleases(ctx context.Context, installed bool) error {
	return errors.Join(
		c.applyPerChart(ctx, "helm-controller@"+c.Node, jobAccount, installed),
		c.applyPerChart(ctx, "Helm", release, installed))
}

func (c *Controller) applyPerChart(ctx context.Context, manager, template string, installed bool) error {
	_, applier, err := c.connect(manager)
	if err != nil {
		return err
	}
	for _, chart := range []string{"traefik-crd", "traefik"} {
		objects, err := parse([]byte(strings.ReplaceAll(template, "CHART", chart)))
		if err != nil {
			return err
		}
		kinds := kindsOf(objects)
		if !installed {
			objects = nil
		}
		if err := applier.apply(ctx, owner{helmChartKind, chart}, objects, kinds); err != nil {
			return fmt.Errorf("chart %s: %w", chart, err)
		}
	}
	return nil
}
