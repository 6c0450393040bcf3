package helm

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Uninstall removes a release, whatever state it is in, and runs no hooks. Claims, CRDs and Namespaces stay. So do
// Secrets, because a volume may have been initialised with a generated password. The error is as for [Client.Apply].
func (c *Client) Uninstall(ctx context.Context, chart Chart) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	return s.attribute(ctx, chart, s.uninstall(ctx, chart.ID))
}

func (s *session) uninstall(ctx context.Context, id ID) error {
	h, err := s.history(ctx, id)
	if err != nil {
		return err
	}
	base, abandoned, err := s.revisions(ctx, h)
	if err != nil {
		return err
	}
	objects := allObjects(base, abandoned)
	if err := s.invalidate(ctx, h); err != nil && !isWebhookFailure(err) {
		return err
	}
	// The release's own webhooks may refuse any of the other steps.
	if _, err := s.pruneWebhooks(ctx, id, objects); err != nil {
		return err
	}
	if err := s.protectData(ctx, objects); err != nil {
		return err
	}
	for _, r := range abandoned {
		if err := s.stopHooks(ctx, r); err != nil {
			return err
		}
	}
	if _, err := s.prune(ctx, id, objects); err != nil {
		return err
	}
	if err := s.withdrawFromNamespaces(ctx, id, nil); err != nil {
		return err
	}
	records := id.recordsPath() + "?labelSelector=" + url.QueryEscape(id.recordsSelector())
	_, err = s.api.Do(ctx, http.MethodDelete, records, nil)
	return err
}

func (o object) isSecret() bool { return o.groupKind() == "Secret" }

// finalizerTime is how long [session.prune] lets operators finalize their resources, before it deletes the operators.
const finalizerTime = 30 * time.Second

// prune deletes those of the objects that belong to a release and need not be kept, and reports whether there were any.
// It deletes webhooks first, and the others in the reverse order of their installation.
func (s *session) prune(ctx context.Context, owner ID, objects []object) (hasPruned bool, err error) {
	hadWebhooks, err := s.pruneWebhooks(ctx, owner, objects)
	if err != nil {
		return false, err
	}
	rest := slices.DeleteFunc(slices.Clone(objects), object.intercepts)
	slices.Reverse(rest)
	if hasPruned, err = s.pruneInOrder(ctx, owner, rest); err != nil {
		return false, err
	}
	_, err = s.pruneWebhooks(ctx, owner, objects) // an operator may have registered its own again
	return hadWebhooks || hasPruned, err
}

func (s *session) pruneInOrder(ctx context.Context, owner ID, objects []object) (hasPruned bool, err error) {
	deadline := time.Now().Add(finalizerTime)
	for _, o := range objects {
		var live metav1.PartialObjectMetadata
		if _, err := s.get(ctx, o, &live); kubeapi.IgnoreAbsent(err) != nil {
			return false, err
		} else if err != nil || !isPrunable(owner, o, live.ObjectMeta) {
			continue
		}
		err := s.delete(ctx, o, background)
		if err == nil && len(live.Finalizers) > 0 {
			_, err = s.awaitDeletion(ctx, o, deadline)
		}
		if kubeapi.IgnoreAbsent(err) != nil {
			return false, err
		}
		hasPruned = true
	}
	return hasPruned, nil
}

func isPrunable(owner ID, o object, live metav1.ObjectMeta) bool {
	isKept := live.Annotations[resourcePolicy] == keepPolicy || slices.Contains(keptKinds, o.groupKind()) || o.isSecret()
	return !isKept && ownerOf(live) == owner
}

// The default policy would orphan a Job's pods.
const background, foreground = metav1.DeletePropagationBackground, metav1.DeletePropagationForeground

// delete deletes an object, but not the claims that it owns.
func (s *session) delete(ctx context.Context, o object, policy metav1.DeletionPropagation) error {
	var live metav1.PartialObjectMetadata
	path, err := s.get(ctx, o, &live)
	if err != nil {
		return err
	}
	if o.groupKind() == kubeapi.KindStatefulSet {
		err = s.releaseClaims(ctx, path, live.ObjectMeta)
	} else if o.isCustom() {
		err = s.disownClaims(ctx, live.ObjectMeta)
	}
	if err != nil {
		return err
	}
	options := fmt.Sprintf(`{"preconditions":{"uid":%q},"propagationPolicy":%q}`, live.UID, policy)
	_, err = s.api.Do(ctx, http.MethodDelete, path, []byte(options))
	return err
}

// releaseClaims is [session.disownClaims] for a StatefulSet, whose controller would restore the owner references.
func (s *session) releaseClaims(ctx context.Context, path string, set metav1.ObjectMeta) error {
	const retain = `{"spec":{"persistentVolumeClaimRetentionPolicy":{"whenDeleted":"Retain"}}}`
	if err := s.patch(ctx, path, retain); err != nil {
		return err
	}
	return s.disownClaims(ctx, set)
}

// disownClaims keeps Kubernetes from deleting claims together with their owner.
func (s *session) disownClaims(ctx context.Context, owner metav1.ObjectMeta) error {
	path := kubeapi.CollectionPath("/api/v1", owner.Namespace, "persistentvolumeclaims")
	claims, err := kubeapi.List[metav1.PartialObjectMetadata](ctx, s.api, path, "", kubeapi.OnlyMetadata)
	if err != nil {
		return err
	}
	isOwner := func(r metav1.OwnerReference) bool { return r.UID == owner.UID }
	for _, c := range claims {
		if !slices.ContainsFunc(c.OwnerReferences, isOwner) {
			continue
		}
		others, err := json.Marshal(slices.DeleteFunc(c.OwnerReferences, isOwner))
		if err != nil {
			return err
		}
		path := kubeapi.CollectionPath("/api/v1", c.Namespace, "persistentvolumeclaims") + "/" + c.Name
		if err := s.patch(ctx, path, fmt.Sprintf(`{"metadata":{"ownerReferences":%s}}`, others)); err != nil {
			return err
		}
	}
	return nil
}

// awaitDeletion waits until a deadline while an object is being deleted, and reports whether it still is.
func (s *session) awaitDeletion(ctx context.Context, o object, deadline time.Time) (isPending bool, err error) {
	for {
		var live metav1.PartialObjectMetadata
		if _, err := s.get(ctx, o, &live); err != nil || live.DeletionTimestamp == nil {
			return false, kubeapi.IgnoreAbsent(err)
		}
		if time.Now().After(deadline) {
			return true, nil
		}
		if err := process.Sleep(ctx, pollInterval); err != nil {
			return true, err
		}
	}
}
