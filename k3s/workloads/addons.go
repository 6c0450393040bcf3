package workloads

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// ObserveAddons returns the state of the Deployments and Jobs of K3s's own add-ons. It omits those that the site has
// disabled, or that its K3s lacks.
func (c *Client) ObserveAddons(ctx context.Context) (all []Object, _ error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	for _, name := range upstream.Addons {
		objects, err := s.observeAddon(ctx, metav1.NamespaceSystem, name, "")
		if err != nil {
			return nil, err
		}
		if len(objects) == 0 && upstream.IsAddonEnabled("", name) {
			objects = []Object{{Kind: "Deployment", Namespace: metav1.NamespaceSystem, Name: name, NotReady: "it does not exist"}}
		}
		all = append(all, objects...)
	}
	return all, nil
}

// IsInstallingAddonCRDs reports whether one of the Jobs that install the add-ons' CRDs has yet to complete.
func (c *Client) IsInstallingAddonCRDs(ctx context.Context) (bool, error) {
	all, err := c.ObserveAddons(ctx)
	isInstalling := func(o Object) bool { return o.NotReady != "" && strings.HasSuffix(o.Name, "-crd") }
	return slices.ContainsFunc(all, isInstalling), err
}

// observeConfigured returns the state of what K3s's Helm controller installs for the objects.
func (s *session) observeConfigured(ctx context.Context, objects []object, values string) (all []Object, _ error) {
	for _, o := range objects {
		if kind := o.groupKind(); kind != "HelmChartConfig.helm.cattle.io" && kind != "HelmChart.helm.cattle.io" {
			continue
		}
		states, err := s.observeAddon(ctx, o.GetNamespace(), o.GetName(), values)
		if err != nil {
			return nil, err
		}
		all = append(all, states...)
	}
	return all, nil
}

// observeAddon returns the state of the Job that installs an add-on, and of its Deployment, if they exist. It
// adds the release if that has failed.
func (s *session) observeAddon(ctx context.Context, namespace, name, values string) (all []Object, _ error) {
	for _, o := range []object{
		newObject("batch/v1", "Job", namespace, upstream.HelmInstallJobPrefix+name),
		newObject("apps/v1", "Deployment", namespace, name),
	} {
		state := Object{Kind: o.GetKind(), Namespace: namespace, Name: o.GetName(), IsAddon: true}
		live, err := s.observe(ctx, o, values, &state)
		if err == nil {
			err = s.compareWithDeclared(ctx, o, live, &state)
		}
		if kubeapi.IsAbsent(err) {
			continue
		} else if err != nil {
			return nil, err
		}
		if o.groupKind() == kubeapi.KindJob && live.condition("Complete", "True") == "" {
			state.NotReady = cmp.Or(state.NotReady, "it has not completed")
		}
		all = append(all, state)
	}
	// A Job whose upgrade has failed again exits with 0, and the old Deployment stays ready (entry in k3s-io/klipper-helm).
	status, err := s.addonStatus(ctx, namespace, name)
	if err == nil && !slices.Contains([]string{"", "deployed", "superseded"}, status) {
		reason := "its latest revision has the status " + status
		all = append(all, Object{Kind: "HelmChart", Namespace: namespace, Name: name, NotReady: reason})
	}
	return all, err
}

// addonStatus returns the status of an add-on's latest revision, or "" if it has none. K3s reports it only in the labels
// of the Secrets that its Job writes.
func (s *session) addonStatus(ctx context.Context, namespace, name string) (string, error) {
	path := kubeapi.CollectionPath("/api/v1", namespace, "secrets")
	selector := "owner=helm,name=" + name
	all, err := kubeapi.List[metav1.PartialObjectMetadata](ctx, s.api, path, selector, kubeapi.OnlyMetadata)
	if err != nil {
		return "", fmt.Errorf("list the revisions of the add-on %s: %w", name, err)
	}
	var status string
	var latest uint64
	for _, revision := range all {
		if version, _ := strconv.ParseUint(revision.Labels["version"], 10, 64); version > latest {
			latest = version
			status = revision.Labels["status"]
		}
	}
	return status, nil
}
