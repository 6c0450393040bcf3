package helm

import (
	"context"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// The annotation that stops Helm from deleting an object.
const (
	resourcePolicy = "helm.sh/resource-policy"
	keepPolicy     = "keep"
)

// keptKinds are never deleted, because data would be deleted with them.
var keptKinds = []string{"PersistentVolumeClaim", "PersistentVolume", kindNamespace, kubeapi.KindCRD}

// protectData makes sure that no data is lost if an upgrade deletes these objects.
func (s *session) protectData(ctx context.Context, objects []object) error {
	var namespaces []string
	for _, o := range objects {
		if !slices.Contains(namespaces, o.GetNamespace()) {
			namespaces = append(namespaces, o.GetNamespace())
		}
		if !slices.Contains(keptKinds, o.groupKind()) {
			continue
		}
		path, _, err := s.resolver.Locate(ctx, &o.Unstructured)
		if err == nil {
			err = s.keep(ctx, path)
		}
		if kubeapi.IgnoreAbsent(err) != nil {
			return err
		}
	}
	for _, namespace := range namespaces {
		if err := s.retainVolumes(ctx, namespace, objects); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) keep(ctx context.Context, path string) error {
	return s.patch(ctx, path, fmt.Sprintf(`{"metadata":{"annotations":{%q:%q}}}`, resourcePolicy, keepPolicy))
}

func (o object) mayHaveVolume() bool {
	return o.groupKind() == "PersistentVolumeClaim" || o.groupKind() == kubeapi.KindStatefulSet || o.isCustom()
}

// protectDropped makes sure that no claim goes with an object that Helm is about to delete. A custom resource with
// claims is kept, because its operator may not use them again for a new one. A Secret may have a volume's password.
func (s *session) protectDropped(ctx context.Context, o object, keepsSecrets bool) error {
	isKept := keepsSecrets && o.isSecret()
	if o.groupKind() != kubeapi.KindStatefulSet && !o.isCustom() && !isKept {
		return nil
	}
	var live metav1.PartialObjectMetadata
	path, err := s.get(ctx, o, &live)
	if err != nil {
		return kubeapi.IgnoreAbsent(err)
	}
	if isKept {
		return s.keep(ctx, path)
	}
	if !o.isCustom() {
		return s.releaseClaims(ctx, path, live.ObjectMeta)
	}
	claimsPath := kubeapi.CollectionPath("/api/v1", live.Namespace, "persistentvolumeclaims")
	claims, err := kubeapi.List[metav1.PartialObjectMetadata](ctx, s.api, claimsPath, "", kubeapi.OnlyMetadata)
	if err != nil {
		return err
	}
	chains := s.resolver.ChainsTo(live.ObjectMeta)
	for _, c := range claims {
		if isCollectable(c.ObjectMeta, nil) && chains.RootOf(ctx, c.ObjectMeta) != "" {
			return s.keep(ctx, path)
		}
	}
	return nil
}

// isCollectable reports whether Kubernetes itself may delete a claim when these objects change: with its owner, such as
// an operator's resource, or when its StatefulSet is scaled down. A claim that a pod owns is scratch space.
func isCollectable(claim metav1.ObjectMeta, objects []object) bool {
	if owners := claim.OwnerReferences; len(owners) > 0 {
		return owners[0].Kind != kubeapi.KindPod
	}
	if strings.Contains(claim.Annotations[hookEvents], "install") {
		return true // Helm deletes a hook's objects before it repeats a failed installation, whatever their annotations
	}
	return slices.ContainsFunc(objects, func(o object) bool {
		policy, _, _ := unstructured.NestedString(o.Object, "spec", "persistentVolumeClaimRetentionPolicy", "whenScaled")
		return policy == "Delete" && strings.Contains(claim.Name, "-"+o.GetName()+"-") // TEMPLATE-SET-ORDINAL
	})
}

// retainVolumes sets the reclaim policy Retain on the volumes of a namespace's collectable claims.
func (s *session) retainVolumes(ctx context.Context, namespace string, objects []object) error {
	type claim struct { // without the status, whose quantities a kubelet can write
		Metadata metav1.ObjectMeta
		Spec     struct{ VolumeName string }
	}
	claims, err := kubeapi.List[claim](ctx, s.api, "/api/v1/namespaces/"+namespace+"/persistentvolumeclaims", "", kubeapi.WholeObjects)
	if err != nil {
		return err
	}
	for _, c := range claims {
		if c.Spec.VolumeName == "" || !isCollectable(c.Metadata, objects) {
			continue
		}
		const retain = `{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}`
		if err := s.patch(ctx, "/api/v1/persistentvolumes/"+c.Spec.VolumeName, retain); err != nil {
			return err
		}
	}
	return nil
}
