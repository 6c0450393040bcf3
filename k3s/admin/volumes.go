package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

const (
	volumesPath = "/api/v1/persistentvolumes"
	// lostWithAnnotation holds [LocalVolume.LostWith].
	lostWithAnnotation = "muster/lost-with-node"
)

// Claim identifies a PersistentVolumeClaim.
type Claim struct{ Namespace, Name, UID string }

// LocalVolume is a PersistentVolume that has or had a claim, and that only one node can use.
type LocalVolume struct {
	Claim Claim
	// Node is the name in the volume's node affinity. The labels of Nodes play no part, because workers write them.
	Node string
	// LostWith is the ID of the removed node that had this name. See [Cluster.MarkVolumesLost].
	LostWith string

	name, uid string
}

func (v LocalVolume) path() string { return volumesPath + "/" + url.PathEscape(v.name) }

// LocalVolumes returns the local volumes of all nodes. A volume is not lost while a ready pod uses it, as after an admin
// has moved its data to the next node of that name.
func (c *Cluster) LocalVolumes(ctx context.Context) (all []LocalVolume, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		if all, err = client.localVolumes(ctx); err != nil {
			return err
		}
		for i, v := range all {
			if v.LostWith == "" {
				continue
			}
			pods, err := client.listPods(ctx, v.Node)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(pods, v.isServedBy) {
				all[i].LostWith = ""
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the local volumes: %w", err)
	}
	return all, nil
}

// Bindings describes, by node name, one thing that a rename would break: a local volume other than those of the ignored
// claims, or a CSI driver, which knows the node by its name. The map is nil only with an error.
func (c *Cluster) Bindings(ctx context.Context, ignored []Claim) (map[string]string, error) {
	type csiNode struct {
		metav1.ObjectMeta `json:"metadata"`

		Spec struct{ Drivers []struct{ Name string } }
	}
	bound := map[string]string{}
	err := c.withClient(k3s.Server, func(client apiClient) error {
		csiErr := kubeapi.Each(ctx, client.Client, "/apis/storage.k8s.io/v1/csinodes", "", kubeapi.WholeObjects, func(n csiNode) {
			for _, driver := range n.Spec.Drivers {
				bound[n.Name] = "the CSI driver " + driver.Name
			}
		})
		return errors.Join(csiErr, kubeapi.Each(ctx, client.Client, volumesPath, "", kubeapi.WholeObjects, func(v persistentVolume) {
			if node := onlyNode(v.Spec.NodeAffinity.Required); node != "" && !slices.Contains(ignored, v.Spec.ClaimRef) {
				bound[node] = "the local volume " + v.Name
			}
		}))
	})
	if err != nil {
		return nil, fmt.Errorf("list the storage of the nodes: %w", err)
	}
	return bound, nil
}

func (v LocalVolume) isServedBy(p pod) bool {
	isReady := p.Status.Conditions.ready("status") == statusTrue
	return isReady && p.Namespace == v.Claim.Namespace && p.usesClaim(v.Claim.Name)
}

// OwnVolumes names the local volumes of this node, which is called node. It completes [k3s.Volumes] with the cluster's
// list if it can get that, which a worker never can. mayHaveMore means that a ready API server did not give that list.
func (c *Cluster) OwnVolumes(ctx context.Context, node string) (all []string, mayHaveMore bool) {
	names := k3s.Volumes(c.Root)
	isServing := c.IsServing(ctx) // first, because the callers have no time left once the list has timed out
	listed, err := c.LocalVolumes(ctx)
	for _, v := range listed {
		if v.Node == node && v.LostWith == "" {
			names[v.name] = v.Claim.Namespace + "/" + v.Claim.Name
		}
	}
	return slices.Compact(slices.Sorted(maps.Values(names))), isServing && err != nil
}

type persistentVolume struct {
	metav1.ObjectMeta `json:"metadata"`

	Spec struct {
		ClaimRef     Claim
		NodeAffinity struct{ Required corev1.NodeSelector }
	}
}

func (c apiClient) localVolumes(ctx context.Context) (all []LocalVolume, err error) {
	err = kubeapi.Each(ctx, c.Client, volumesPath, "", kubeapi.WholeObjects, func(v persistentVolume) {
		claim := v.Spec.ClaimRef
		node := onlyNode(v.Spec.NodeAffinity.Required)
		if claim.UID == "" || node == "" {
			return
		}
		claim.Namespace, claim.Name = sanitize.Line(claim.Namespace), sanitize.Line(claim.Name) // not validated
		all = append(all, LocalVolume{
			Claim: claim, Node: node, LostWith: v.Annotations[lostWithAnnotation],
			name: v.Name, uid: string(v.UID),
		})
	})
	return all, err
}

// onlyNode returns the one hostname that a selector allows, or "".
func onlyNode(selector corev1.NodeSelector) string {
	if len(selector.NodeSelectorTerms) != 1 {
		return ""
	}
	for _, e := range selector.NodeSelectorTerms[0].MatchExpressions {
		if e.Key == corev1.LabelHostname && e.Operator == corev1.NodeSelectorOpIn && len(e.Values) == 1 {
			return e.Values[0]
		}
	}
	return ""
}

// MarkVolumesLost ties the local volumes of a departing node to its ID, so that they are not attributed to the next
// node with its name. Like [Cluster.DeleteNode], it calls confirm between reading and writing.
func (c *Cluster) MarkVolumesLost(ctx context.Context, name, id string, confirm func(context.Context) error) error {
	return c.markVolumes(ctx, id, confirm, func(v LocalVolume) bool { return v.Node == name && v.LostWith == "" })
}

// MarkAllVolumesLost is like [Cluster.MarkVolumesLost] for a cluster that has lost all its nodes. It replaces earlier
// marks, whose IDs belong to another site.
func (c *Cluster) MarkAllVolumesLost(ctx context.Context, id string, confirm func(context.Context) error) error {
	return c.markVolumes(ctx, id, confirm, func(v LocalVolume) bool { return v.LostWith != id })
}

// UnmarkOwnVolumes removes the mark from the lost volumes that this node, which is called name, has on its disk.
func (c *Cluster) UnmarkOwnVolumes(ctx context.Context, name string) error {
	present := k3s.Volumes(c.Root)
	return c.markVolumes(ctx, nil, func(context.Context) error { return nil }, func(v LocalVolume) bool {
		return v.LostWith != "" && v.Node == name && present[v.name] != ""
	})
}

// markVolumes sets lostWithAnnotation on the selected volumes. id is a string, or nil to remove the annotation.
func (c *Cluster) markVolumes(
	ctx context.Context, id any, confirm func(context.Context) error, selects func(LocalVolume) bool,
) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		all, err := client.localVolumes(ctx)
		all = slices.DeleteFunc(all, func(v LocalVolume) bool { return !selects(v) })
		if err != nil || len(all) == 0 {
			return err
		}
		if err := confirm(ctx); err != nil {
			return err
		}
		for _, v := range all {
			if err := client.patchVolume(ctx, v, "annotations", map[string]any{lostWithAnnotation: id}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("record which local volumes are lost: %w", err)
	}
	return nil
}

// patchVolume sets a field of a volume's metadata, unless the volume is gone.
func (c apiClient) patchVolume(ctx context.Context, v LocalVolume, field string, value any) error {
	patch := map[string]any{"metadata": map[string]any{"uid": v.uid, field: value}}
	return ignoreStatus(c.sendJSON(ctx, http.MethodPatch, v.path(), patch), http.StatusNotFound)
}

// DeleteVolumes deletes claims, the pods and Jobs that use them, and their PersistentVolumes, so that a StatefulSet or
// an operator starts over. Call it until it reports that it is done.
//
// All claims go first, as in `kubectl cnpg destroy`: an operator that saw a claim without its pod would recreate the
// pod. The last call deletes any pod that it created nonetheless.
func (c *Cluster) DeleteVolumes(ctx context.Context, claims []Claim) (done bool, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		remain := false
		for _, claim := range claims {
			_, err := client.Do(ctx, http.MethodDelete, k3s.ClaimRecordPath(claim.Namespace, claim.Name), nil)
			if ignoreStatus(err, http.StatusNotFound) != nil {
				return err
			}
			existed, err := client.deleteNow(ctx, claimPath(claim), claim.UID)
			if err != nil {
				return err
			}
			remain = remain || existed
		}
		for _, claim := range claims {
			if err := client.deleteUsers(ctx, claim); err != nil {
				return err
			}
		}
		done = !remain
		if done {
			return client.deleteReleased(ctx, claims)
		}
		return nil
	})
	if err != nil {
		return false, fmt.Errorf("delete the lost volumes: %w", err)
	}
	return done, nil
}

func claimPath(c Claim) string {
	return "/api/v1/namespaces/" + url.PathEscape(c.Namespace) + "/persistentvolumeclaims/" + url.PathEscape(c.Name)
}

// deleteUsers deletes the pods that use a claim, and the Jobs of operators, unless the claim has been replaced.
// CloudNativePG does nothing while one of its pods is pending, or one of its Jobs is unfinished.
func (c apiClient) deleteUsers(ctx context.Context, claim Claim) error {
	type job struct {
		metav1.ObjectMeta `json:"metadata"`

		Spec struct{ Template pod }
	}
	type user struct{ path, uid string }
	var users []user
	namespace := "/namespaces/" + url.PathEscape(claim.Namespace)
	jobsPath := "/apis/batch/v1" + namespace + "/jobs"
	err := kubeapi.Each(ctx, c.Client, jobsPath, "", kubeapi.WholeObjects, func(j job) {
		if j.Spec.Template.usesClaim(claim.Name) && metav1.GetControllerOf(&j) != nil {
			users = append(users, user{jobsPath + "/" + url.PathEscape(j.Name), string(j.UID)})
		}
	})
	if err != nil {
		return err
	}
	err = kubeapi.Each(ctx, c.Client, "/api/v1"+namespace+"/pods", "", kubeapi.WholeObjects, func(p pod) {
		if p.usesClaim(claim.Name) {
			users = append(users, user{p.path(), string(p.UID)})
		}
	})
	if err != nil {
		return err
	}
	// Read the claim last, so that the lists have no user of a replacement that this read misses.
	var current metav1.PartialObjectMetadata
	if err := ignoreStatus(c.GetJSON(ctx, claimPath(claim), &current), http.StatusNotFound); err != nil {
		return err
	}
	if current.UID != "" && string(current.UID) != claim.UID {
		return nil
	}
	for _, u := range users {
		if _, err := c.deleteNow(ctx, u.path, u.uid); err != nil {
			return err
		}
	}
	return nil
}

// deleteReleased deletes the PersistentVolumes of deleted claims. It drops their finalizers, because a provisioner
// would wait forever to clean up on the lost node.
func (c apiClient) deleteReleased(ctx context.Context, claims []Claim) error {
	all, err := c.localVolumes(ctx)
	if err != nil {
		return err
	}
	for _, v := range all {
		if !slices.Contains(claims, v.Claim) {
			continue
		}
		if _, err := c.deleteNow(ctx, v.path(), v.uid); err != nil {
			return err
		}
		if err := c.patchVolume(ctx, v, "finalizers", nil); err != nil {
			return err
		}
	}
	return nil
}

// deleteNow deletes the object with this UID and its dependents without a grace period, and reports whether it existed.
func (c apiClient) deleteNow(ctx context.Context, path, uid string) (existed bool, err error) {
	err = c.sendJSON(ctx, http.MethodDelete, path, metav1.DeleteOptions{
		TypeMeta:      metav1.TypeMeta{APIVersion: "v1", Kind: "DeleteOptions"},
		Preconditions: metav1.NewUIDPreconditions(uid), GracePeriodSeconds: new(int64(0)),
		PropagationPolicy: new(metav1.DeletePropagationBackground),
	})
	return err == nil, ignoreStatus(err, http.StatusNotFound, http.StatusConflict)
}
