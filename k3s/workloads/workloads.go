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

// Workload is a Deployment, StatefulSet or DaemonSet, whoever installed it, or another controlling owner of pods. Its
// Version identifies it together with its pod template, but not its number of replicas. That of an add-on, which K3s
// installs from the OS image or the configuration, does not change with the template.
type Workload struct {
	Object

	// Available is its number of available pods.
	Available int
	// IsExempt means that it has [k3s.RolloutCheckAnnotation]. [Client.ObserveWorkloads] also sets it if its namespace has.
	IsExempt bool
	// ClaimsVersion is zero unless it is an operator's resource that owns claims. That is its Version while it has no pods.
	ClaimsVersion uint32
}

// HasOnlyClaims reports whether it is an operator's resource that has no pods, but still exists.
func (w Workload) HasOnlyClaims() bool { return w.ClaimsVersion != 0 && len(w.Pods) == 0 }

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
		err := kubeapi.Each(ctx, s.api, "/apis/apps/v1/"+strings.ToLower(kind)+"s", "", kubeapi.WholeObjects, func(live liveObject) {
			if live.Metadata.DeletionTimestamp == nil {
				all = append(all, live.workload(kind))
			}
		})
		if err != nil {
			return nil, err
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
			IsAddon:    meta.Annotations[upstream.AddonAnnotation] != "",
			IsUpdating: hasOldReplicas || status.UpdatedNumberScheduled < status.CurrentNumberScheduled,
			podLabels:  o.Spec.Template.Metadata.Labels,
		},
		Available: max(status.AvailableReplicas, status.NumberAvailable),
		IsExempt:  k3s.IsExempt(meta.Annotations),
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

// exemptNamespaces returns the set of namespaces with [k3s.RolloutCheckAnnotation].
func (s *session) exemptNamespaces(ctx context.Context) (map[string]bool, error) {
	exempt := map[string]bool{}
	err := kubeapi.Each(ctx, s.api, "/api/v1/namespaces", "", kubeapi.OnlyMetadata, func(o metav1.PartialObjectMetadata) {
		if k3s.IsExempt(o.Annotations) {
			exempt[o.Name] = true
		}
	})
	return exempt, err
}

// ObserveWorkloads returns the workloads of all namespaces with their pods. Each of K3s's own add-ons is one workload,
// which includes its Job and its release.
//
// The pods of any other controlling owner, such as an operator's resource, are one workload too. Muster does not read that
// owner, so the pods' images stand for its template, their annotation for its own, and it wants as many as it has. Pods
// that end by themselves are omitted. Without pods, such an owner is known only by its claims, which are deleted with it.
func (c *Client) ObserveWorkloads(ctx context.Context) ([]Workload, error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	exempt, err := s.exemptNamespaces(ctx)
	if err != nil {
		return nil, err
	}
	all, err := s.listWorkloads(ctx)
	if err != nil {
		return nil, err
	}
	if all, err = s.withPods(ctx, all); err != nil {
		return nil, err
	}
	addons, err := c.ObserveAddons(ctx)
	if err != nil {
		return nil, err
	}
	all = withAddons(all, addons)
	for i, w := range all {
		all[i].IsExempt = w.IsExempt || exempt[w.Namespace]
	}
	return all, nil
}

// withPods gives the workloads their pods, and appends the other owners of pods or claims.
func (s *session) withPods(ctx context.Context, all []Workload) ([]Workload, error) {
	listed := len(all)
	positions := map[string]int{}
	for i, w := range all {
		positions[w.String()] = i
	}
	findOrAppend := func(w Workload) int {
		if _, isKnown := positions[w.String()]; !isKnown {
			positions[w.String()] = len(all)
			all = append(all, w)
		}
		return positions[w.String()]
	}
	err := kubeapi.Each(ctx, s.api, "/api/v1/pods", "", kubeapi.WholeObjects, func(p liveObject) {
		owner := metav1.GetControllerOf(&p.Metadata)
		endsByItself := p.Spec.RestartPolicy == "Never" || p.Spec.RestartPolicy == "OnFailure"
		if owner == nil || endsByItself || p.hasEnded() {
			return
		}
		w := Workload{Object: Object{Kind: owner.Kind, Namespace: p.Metadata.Namespace, Name: owner.Name}}
		w.IsExempt = k3s.IsExempt(p.Metadata.Annotations)
		if name := p.deploymentName(owner); name != "" {
			w.Kind = "Deployment"
			w.Name = name
		}
		i := findOrAppend(w)
		all[i].Pods = append(all[i].Pods, p.pod(""))
	})
	if err != nil {
		return nil, err
	}
	err = kubeapi.Each(ctx, s.api, "/api/v1/persistentvolumeclaims", "", kubeapi.OnlyMetadata, func(claim metav1.PartialObjectMetadata) {
		owner := metav1.GetControllerOf(&claim)
		if owner == nil || claim.DeletionTimestamp != nil {
			return
		}
		if i := findOrAppend(Workload{Object: Object{Kind: owner.Kind, Namespace: claim.Namespace, Name: owner.Name}}); i >= listed {
			all[i].ClaimsVersion = keyOf(all[i].String())
		}
	})
	for i := listed; i < len(all); i++ {
		var images []string
		for _, p := range all[i].Pods {
			images = append(images, p.Images...)
		}
		slices.Sort(images)
		all[i].Version = keyOf(all[i].String(), slices.Compact(images))
		if all[i].HasOnlyClaims() {
			all[i].Version = all[i].ClaimsVersion
		}
		all[i].Wanted = len(all[i].Pods)
	}
	return all, err
}

// withAddons marks K3s's own add-ons, and gives each the first problem of its objects. One that the site lacks has no
// pods and no problem, so it must also work if the change brings it.
func withAddons(all []Workload, objects []Object) []Workload {
	for _, name := range upstream.Addons {
		addon := Workload{Object: Object{Kind: "Deployment", Namespace: metav1.NamespaceSystem, Name: name}}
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
		all = slices.Insert(all, 0, addon) // first, because others depend on it
	}
	return all
}
