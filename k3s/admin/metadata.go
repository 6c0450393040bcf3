package admin

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// The annotations in which a Node records what it got from the configuration. They change in the same request as the
// labels and taints, and a snapshot restores them together. The kubelet can write them, so they authorise nothing.
const (
	labelsAnnotation  = "muster/labels"
	taintsAnnotation  = "muster/taints"
	refusedAnnotation = "muster/refused-taints"
)

// nodeObject is a Node without the quantities in its status, which a worker can write; see [kubeapi.Decode].
type nodeObject struct {
	metav1.ObjectMeta `json:"metadata"`

	Spec   corev1.NodeSpec
	Status struct{ Conditions conditions }
}

// flagTaint converts a taint to the form in which it is configured.
func flagTaint(t corev1.Taint) flags.Taint {
	return flags.Taint{Key: t.Key, Value: t.Value, Effect: string(t.Effect)}
}

// updateNode applies edit to a Node. It writes only if edit changed something, and fails if the Node changed meanwhile.
func (c *Cluster) updateNode(ctx context.Context, role k3s.Role, name string, edit func(*nodeObject)) error {
	return c.withClient(role, func(client apiClient) error {
		path := nodePath(name)
		var before nodeObject
		if err := client.GetJSON(ctx, path, &before); err != nil {
			return err
		}
		after := nodeObject{Status: before.Status}
		after.Labels, after.Annotations = map[string]string{}, map[string]string{}
		maps.Copy(after.Labels, before.Labels)
		maps.Copy(after.Annotations, before.Annotations)
		after.Spec.Taints = slices.Clone(before.Spec.Taints)
		edit(&after)

		labels := mergePatch(before.Labels, after.Labels)
		annotations := mergePatch(before.Annotations, after.Annotations)
		patch := map[string]any{"metadata": map[string]any{
			"resourceVersion": before.ResourceVersion, "labels": labels, "annotations": annotations,
		}}
		if !slices.Equal(before.Spec.Taints, after.Spec.Taints) {
			patch["spec"] = map[string]any{"taints": after.Spec.Taints}
		} else if len(labels)+len(annotations) == 0 {
			return nil
		}
		return client.sendJSON(ctx, http.MethodPatch, path, patch)
	})
}

// mergePatch returns the JSON merge patch between two maps.
func mergePatch(before, after map[string]string) map[string]any {
	patch := map[string]any{}
	for key := range before {
		if _, kept := after[key]; !kept {
			patch[key] = nil
		}
	}
	for key, value := range after {
		if old, had := before[key]; !had || old != value {
			patch[key] = value
		}
	}
	return patch
}

// annotate sets an annotation, or removes it if value is empty.
func (n *nodeObject) annotate(key, value string) {
	if n.Annotations[key] = value; value == "" {
		delete(n.Annotations, key)
	}
}

// UnmanagedMetadata returns the taints (KEY[=VALUE]:EFFECT) and labels (KEY=VALUE) of a Node that come from neither its
// configuration, K3s nor Kubernetes, so that a new Node would lack them. A missing Node has none. Only a server may
// call it.
//
// The result is untrusted. A worker can add labels, and can claim that a taint or a label is configured, except for a
// label that a kubelet may not set. What it cannot add comes first, so that it survives a truncation.
func (c *Cluster) UnmanagedMetadata(ctx context.Context, name string) ([]string, error) {
	var n nodeObject
	err := c.withClient(k3s.Server, func(client apiClient) error { return client.GetJSON(ctx, nodePath(name), &n) })
	if err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) {
		return nil, fmt.Errorf("read Node %s: %w", name, err)
	}
	var protected, writable []string
	configuredTaints := flags.ParseTaints(n.Annotations[taintsAnnotation])
	for _, taint := range n.Spec.Taints {
		if !isTransient(taint) && !slices.Contains(configuredTaints, flagTaint(taint)) {
			protected = append(protected, flagTaint(taint).String())
		}
	}
	configuredLabels := sets.New(strings.Split(n.Annotations[labelsAnnotation], ",")...)
	for _, key := range slices.Sorted(maps.Keys(n.Labels)) {
		switch label := key + "=" + n.Labels[key]; {
		case flags.IsAutomaticLabel(key), key == outOfServiceLabel:
		case !flags.KubeletMaySet(key):
			protected = append(protected, label)
		case !configuredLabels.Has(label):
			writable = append(writable, label)
		}
	}
	return append(protected, writable...), nil
}

// TaintStatus is the outcome of the last [Cluster.SyncTaints] for a Node.
type TaintStatus struct {
	// Applied are the configured taints that the Node has received. Refused are those that the node may not change.
	Applied, Refused []flags.Taint
}

// SyncLabels gives the local Node these labels, and removes those of an earlier call unless someone has changed their
// value. It uses the kubelet's credentials even on a server, so it cannot set a label that would fail at registration.
func (c *Cluster) SyncLabels(ctx context.Context, name string, labels map[string]string) (status TaintStatus, err error) {
	err = c.updateNode(ctx, k3s.Agent, name, func(n *nodeObject) {
		for label := range strings.SplitSeq(n.Annotations[labelsAnnotation], ",") {
			if key, value, _ := strings.Cut(label, "="); n.Labels[key] == value {
				delete(n.Labels, key)
			}
		}
		var record []string
		for _, key := range slices.Sorted(maps.Keys(labels)) {
			n.Labels[key] = labels[key]
			record = append(record, key+"="+labels[key])
		}
		n.annotate(labelsAnnotation, strings.Join(record, ","))
		status.Applied = flags.ParseTaints(n.Annotations[taintsAnnotation])
		status.Refused = flags.ParseTaints(n.Annotations[refusedAnnotation])
	})
	if err != nil {
		return status, fmt.Errorf("set the labels of Node %s: %w", name, err)
	}
	return status, nil
}

// TaintRequest is the taints that a node's configuration lists, and how far the node is trusted.
//
// Kubernetes denies a kubelet changes to its taints, so that a compromised node cannot attract pods that are meant to
// avoid it. A worker may therefore add a taint, but it can remove only one that Muster owns and the site does not
// require.
type TaintRequest struct {
	Taints []flags.Taint
	// Trusted is set for a master, which holds the cluster's admin credentials anyway.
	Trusted bool
	// Known are the taints in the site's configuration. Muster takes ownership of them even if the Node already has
	// them, as it does if it registered with them. Required is the subset that no configuration rollout is removing.
	Known, Required []flags.Taint
	// Owned is the result of the last [Cluster.SyncTaints] for the node. The caller must keep it where no worker can
	// write, which excludes the Node.
	Owned []flags.Taint
}

// SyncTaints applies the changes since the last request to a Node. Only a server may call it. A taint that someone else
// has removed stays removed: some, such as Cilium's, are meant to last only until an add-on is ready.
// It returns the taints that Muster owns afterwards, which are among r.Taints and r.Required.
func (c *Cluster) SyncTaints(ctx context.Context, name string, r TaintRequest) (owned []flags.Taint, err error) {
	if err := c.updateNode(ctx, k3s.Server, name, func(n *nodeObject) { owned = r.apply(n) }); err != nil {
		return nil, fmt.Errorf("set the taints of Node %s: %w", name, err)
	}
	return owned, nil
}

func (r TaintRequest) apply(n *nodeObject) (owned []flags.Taint) {
	previous := flags.ParseTaints(n.Annotations[taintsAnnotation])
	var applied, refused, claimed []flags.Taint
	for _, taint := range previous {
		switch {
		case slices.Contains(r.Taints, taint):
			applied = append(applied, taint)
		case !r.remove(n, taint):
			applied, refused = append(applied, taint), append(refused, taint)
		}
	}
	for _, taint := range r.Taints {
		switch {
		case slices.Contains(previous, taint):
		case r.claim(n, taint):
			applied, claimed = append(applied, taint), append(claimed, taint)
		case n.indexOfTaint(taint) >= 0:
			applied = append(applied, taint)
		default:
			refused = append(refused, taint)
		}
	}
	n.annotate(taintsAnnotation, flags.FormatTaints(applied))
	n.annotate(refusedAnnotation, flags.FormatTaints(refused))
	for _, taint := range applied {
		isOurs := slices.Contains(claimed, taint) || slices.Contains(r.Owned, taint)
		if isOurs && n.indexOfTaint(taint) >= 0 {
			owned = append(owned, taint)
		}
	}
	return owned
}

func (n *nodeObject) indexOfTaint(taint flags.Taint) int {
	return slices.IndexFunc(n.Spec.Taints, func(t corev1.Taint) bool { return flagTaint(t) == taint })
}

// remove reports whether the Node is without the taint afterwards.
func (r TaintRequest) remove(n *nodeObject, taint flags.Taint) bool {
	if i := n.indexOfTaint(taint); i >= 0 {
		if removable := slices.Contains(r.Owned, taint) && !slices.Contains(r.Required, taint); !removable && !r.Trusted {
			return false
		}
		n.Spec.Taints = slices.Delete(n.Spec.Taints, i, i+1)
	}
	return true
}

// claim sets the taint and reports true, unless the Node has one with that key and effect that an admin may have set.
func (r TaintRequest) claim(n *nodeObject, taint flags.Taint) bool {
	wanted := corev1.Taint{Key: taint.Key, Value: taint.Value, Effect: corev1.TaintEffect(taint.Effect)}
	i := slices.IndexFunc(n.Spec.Taints, matchesTaint(wanted))
	switch {
	case i < 0:
		n.Spec.Taints = append(n.Spec.Taints, wanted)
	case !r.Trusted && !slices.Contains(r.Known, taint):
		return false
	case flagTaint(n.Spec.Taints[i]) != taint:
		n.Spec.Taints[i] = wanted
	}
	return true
}
