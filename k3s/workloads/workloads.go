package workloads

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// Workload is a Deployment, StatefulSet or DaemonSet, whoever installed it. Its Version identifies it together with its
// pod template, but not its number of replicas. That of an add-on, which K3s installs from the OS image or the
// configuration, does not change with the template.
type Workload struct {
	Object

	// Available is its number of available pods.
	Available int

	live liveObject
}

// String returns a form like "Deployment shop/till".
func (w Workload) String() string { return w.Kind + " " + w.Namespace + "/" + w.Name }

// ListWorkloads returns the workloads of all namespaces, without their pods.
func (c *Client) ListWorkloads(ctx context.Context) ([]Workload, error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	return s.listWorkloads(ctx)
}

func (s *session) listWorkloads(ctx context.Context) (all []Workload, _ error) {
	for _, kind := range []string{"Deployment", "StatefulSet", "DaemonSet"} {
		list, err := kubeapi.List[liveObject](ctx, s.api, "/apis/apps/v1/"+strings.ToLower(kind)+"s", "", kubeapi.WholeObjects)
		if err != nil {
			return nil, err
		}
		for _, live := range list {
			if live.Metadata.DeletionTimestamp == nil {
				all = append(all, live.workload(kind))
			}
		}
	}
	return all, nil
}

func (o liveObject) workload(kind string) Workload {
	meta, status := o.Metadata, o.Status
	// Unlike status.replicas, a StatefulSet's updatedReplicas omits terminating pods, which stay on an unreachable node.
	hasOneRevision := status.UpdateRevision != "" && status.UpdateRevision == status.CurrentRevision
	hasOldReplicas := status.UpdatedReplicas < status.Replicas && !hasOneRevision
	w := Workload{
		Object: Object{
			Kind: kind, Namespace: meta.Namespace, Name: meta.Name, Wanted: max(o.Spec.Replicas, status.DesiredNumberScheduled),
			IsWorkload: meta.Annotations[k3s.RolloutCheckAnnotation] != "false", IsAddon: meta.Annotations[upstream.AddonAnnotation] != "",
			IsUpdating: hasOldReplicas || status.UpdatedNumberScheduled < status.CurrentNumberScheduled,
			podLabels:  o.Spec.Template.Metadata.Labels,
		},
		Available: max(status.AvailableReplicas, status.NumberAvailable),
		live:      o,
	}
	// The text of a template may get new defaults in an upgrade of Kubernetes, so use the revision that Kubernetes keeps.
	// Each kind has one of these, which scaling does not change. The sources are in kubernetes/pkg.
	w.Version = keyOf(meta.UID,
		status.UpdateRevision, // controller/statefulset/stateful_set_control.go
		meta.Annotations["deployment.kubernetes.io/revision"],        // controller/deployment/sync.go
		meta.Annotations["deprecated.daemonset.template.generation"], // registry/apps/daemonset/strategy.go
	)
	if w.IsAddon {
		w.Version = keyOf(w.String())
	}
	return w
}

func keyOf(parts ...any) uint32 { return crc32.ChecksumIEEE(fmt.Appendln(nil, parts...)) }

// ObserveWorkloads returns the workloads of all namespaces with their pods. Each of K3s's own add-ons is one workload,
// which includes its Job and its release.
//
// It also returns the pods of every other owner, such as an operator, because a workload may depend on them. For those,
// and for workloads with [k3s.RolloutCheckAnnotation], IsWorkload is false.
func (c *Client) ObserveWorkloads(ctx context.Context) ([]Workload, error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	all, err := s.listWorkloads(ctx)
	if err != nil {
		return nil, err
	}
	pods, err := kubeapi.List[liveObject](ctx, s.api, "/api/v1/pods", "", kubeapi.WholeObjects)
	if err != nil {
		return nil, err
	}
	for _, p := range pods {
		owner := cmp.Or(metav1.GetControllerOf(&p.Metadata), &metav1.OwnerReference{UID: p.Metadata.UID})
		if p.hasEnded() || owner.Kind == "Job" {
			continue
		}
		key := keyOf(owner.UID)
		i := slices.IndexFunc(all, func(w Workload) bool {
			return w.Namespace == p.Metadata.Namespace && (w.Version == key || p.isPodOf(w.live, w.Kind))
		})
		if i < 0 {
			i, all = len(all), append(all, Workload{Object: Object{Namespace: p.Metadata.Namespace, Version: key}})
		}
		all[i].Pods = append(all[i].Pods, p.pod(""))
	}
	addons, err := c.ObserveAddons(ctx)
	return withAddons(all, addons), err
}

// withAddons marks K3s's own add-ons, and gives each the first problem of its objects. One that the site lacks has no
// pods and no problem, so it must also work if the change brings it.
func withAddons(all []Workload, objects []Object) []Workload {
	for _, name := range upstream.Addons {
		addon := Workload{Object: Object{Kind: "Deployment", Namespace: metav1.NamespaceSystem, Name: name, IsWorkload: true}}
		if i := slices.IndexFunc(all, func(w Workload) bool { return w.String() == addon.String() }); i >= 0 {
			addon = all[i]
			all = slices.Delete(all, i, i+1)
		}
		addon.IsAddon = true
		addon.Version = keyOf(addon.String())
		for _, o := range objects {
			if o.NotReady != "" && strings.TrimPrefix(o.Name, upstream.HelmInstallJobPrefix) == name {
				addon.NotReady = cmp.Or(addon.NotReady, o.Kind+" "+o.Name+": "+cmp.Or(o.UnreadyPod().NotReady, o.NotReady))
			}
		}
		all = slices.Insert(all, 0, addon) // first, because the baseline of a trial is limited
	}
	return all
}
