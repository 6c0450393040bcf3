package helm

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// replaceableKinds can be deleted and created again without losing data. Custom resources are not among them: an
// operator may delete a database with its resource.
var replaceableKinds = slices.Concat(kubeapi.PodOwnerKinds, []string{
	kubeapi.KindPod, kubeapi.KindService, "ConfigMap", "Secret",
	"StorageClass.storage.k8s.io", "CSIDriver.storage.k8s.io",
	"RoleBinding.rbac.authorization.k8s.io", "ClusterRoleBinding.rbac.authorization.k8s.io",
	"PriorityClass.scheduling.k8s.io", "IngressClass.networking.k8s.io", "RuntimeClass.node.k8s.io",
})

// clearObstacles removes what made a run fail, as far as the bundle has asked for that. It returns nil if another run
// can get further, and otherwise the failure.
func (u *upgrade) clearObstacles(ctx context.Context, failure error) error {
	h, err := u.history(ctx, u.chart.ID)
	if err != nil {
		return err
	}
	base, abandoned, err := u.revisions(ctx, h)
	if err != nil {
		return err
	}
	if err := u.checkOwnHooks(ctx, abandoned); err != nil {
		return err
	}
	// Helm deletes obsolete objects last, so it never gets to one that stands in the way of the others.
	isObstacle := func(o object) bool {
		if o.groupKind() == kubeapi.KindService { // it may hold a port, or be a webhook's
			return strings.Contains(failure.Error(), "already allocated") || isWebhookFailure(failure)
		}
		return o.intercepts() && isWebhookFailure(failure)
	}
	if suspects := only(allObjects(base, abandoned), isObstacle); len(suspects) > 0 {
		wanted := u.rendered
		if wanted == nil { // a webhook has refused one of the steps before Helm's
			if wanted, err = u.render(ctx, u.chart); err != nil {
				return err
			}
		}
		if hasPruned, err := u.prune(ctx, u.chart.ID, without(suspects, wanted)); err != nil || hasPruned {
			return err
		}
	}
	if u.opts.Restore && u.noteRefused(failure.Error()) {
		return nil
	}
	return u.replaceImmutable(ctx, failure)
}

// noteRefused adds the custom resources that a failure may be about to u.refused, and reports whether any is new.
func (u *upgrade) noteRefused(message string) (found bool) {
	if !strings.Contains(message, "denied the request") && !strings.Contains(message, `" is invalid`) {
		return false
	}
	for _, o := range only(u.rendered, object.isCustom) {
		isNamed := strings.Contains(message, o.GetKind()) && strings.Contains(message, o.GetName())
		if isNamed && !slices.Contains(u.refused, o.key()) {
			u.refused = append(u.refused, o.key())
			found = true
		}
	}
	return found
}

// keepRefusedFields gives a custom resource the current value of each field of its spec that cannot be changed back,
// such as a database's enlarged storage. The resource stays in the release, so it is still assessed.
func (s *session) keepRefusedFields(ctx context.Context, o object) error {
	var live struct{ Spec map[string]any }
	objectPath, err := s.get(ctx, o, &live)
	spec, hasSpec := o.Object["spec"].(map[string]any)
	if err != nil || !hasSpec {
		return kubeapi.IgnoreAbsent(err)
	}
	for name, current := range live.Spec {
		patch, err := json.Marshal(map[string]any{"spec": map[string]any{name: spec[name]}}) // null removes it
		if err != nil {
			return err
		}
		_, err = s.api.Do(ctx, http.MethodPatch, objectPath+"?dryRun=All", patch)
		isStatus := func(code int) bool { return kubeapi.IsStatus(err, code) }
		if slices.ContainsFunc(refusals, isStatus) {
			spec[name] = current
		} else if err != nil {
			return err
		}
	}
	return nil
}

// refusals are the statuses with which validation rules and admission webhooks refuse a change.
var refusals = []int{http.StatusBadRequest, http.StatusForbidden, http.StatusUnprocessableEntity}

// replaceImmutable is the part of [upgrade.clearObstacles] for objects that are valid, but cannot be changed in place.
// It acts after Helm has failed on them, so that a migration in a pre-upgrade hook still finds its database.
func (u *upgrade) replaceImmutable(ctx context.Context, failure error) error {
	var obstacles []object
	for _, o := range u.rendered {
		if !strings.Contains(failure.Error(), fmt.Sprintf("%s %q is invalid", o.groupKind(), o.GetName())) {
			continue
		}
		if isCreatable, err := u.isCreatable(ctx, o); err != nil {
			return err
		} else if !isCreatable || !u.canBypass(o) {
			return failure
		}
		obstacles = append(obstacles, o)
	}
	mayReplace := u.chart.Replace || u.opts.Restore
	switch {
	case len(obstacles) == 0:
		return failure
	case !mayReplace && classify(failure.Error()) == NeedsClientSideApply:
		return failure
	case !mayReplace:
		return classifiedError{failure, NeedsReplace}
	}
	u.hasRunPreHooks = true
	if u.base.record != nil { // a power cut may follow
		if err := u.label(ctx, u.base.record, labelPreHooks, u.opts.Cause); err != nil {
			return err
		}
	}
	for _, o := range obstacles {
		if slices.Contains(keptKinds, o.groupKind()) {
			u.skipped = append(u.skipped, o.key())
			continue
		}
		policy := background
		if slices.Contains(kubeapi.PodOwnerKinds, o.groupKind()) {
			policy = foreground // the old and the new pods must not share a volume
		}
		if err := u.delete(ctx, o, policy); kubeapi.IgnoreAbsent(err) != nil {
			return err
		}
	}
	return nil
}

// canBypass reports whether an object that cannot be changed may be replaced or, like a claim that a failed version has
// expanded, left as it is.
func (u *upgrade) canBypass(o object) bool {
	kind := o.groupKind()
	return slices.Contains(replaceableKinds, kind) || (u.opts.Restore && slices.Contains(keptKinds, kind))
}

// isCreatable reports whether only an existing object of the same name keeps this one from being created.
func (s *session) isCreatable(ctx context.Context, o object) (bool, error) {
	objectPath, _, err := s.resolver.Locate(ctx, &o.Unstructured)
	if err != nil {
		return false, err
	}
	body, err := json.Marshal(o.Object)
	if err != nil {
		return false, err
	}
	_, err = s.api.Do(ctx, http.MethodPost, path.Dir(objectPath)+"?dryRun=All", body)
	return kubeapi.IsStatus(err, http.StatusConflict), nil // the API server validates first
}

// terminationTime is how long one run of Helm waits for the pods of a replaced object to stop.
const terminationTime = 2 * time.Minute

// awaitReplaced waits for the objects that are being deleted. Helm would update them, and they would then disappear.
func (u *upgrade) awaitReplaced(ctx context.Context) error {
	deadline := time.Now().Add(terminationTime)
	for _, o := range u.rendered {
		if !slices.Contains(replaceableKinds, o.groupKind()) {
			continue
		}
		if isPending, err := u.awaitDeletion(ctx, o, deadline); err != nil {
			return err
		} else if isPending {
			return failuref(Pending, "the old %s %s is still being deleted", o.GetKind(), o.GetName())
		}
	}
	return nil
}

// adopt gives the release an object of another owner, if the chart asks for that. A rollback also takes back one that
// nothing would delete. The object is marked to be kept, or else a rollback or its previous release would delete it.
func (u *upgrade) adopt(ctx context.Context, o object) error {
	if o.isHook() || u.base.has(o) { // Helm checks the owner of neither
		return nil
	}
	var live metav1.PartialObjectMetadata
	path, err := u.get(ctx, o, &live)
	if err != nil {
		return kubeapi.IgnoreAbsent(err)
	}
	owner := ownerOf(live.ObjectMeta)
	isKept := live.Annotations[resourcePolicy] == keepPolicy
	if mayAdopt := u.chart.Adopt || isKept; !mayAdopt || owner == u.chart.ID {
		return nil
	}
	if err := u.invalidateOwner(ctx, owner, o); err != nil {
		return err
	}
	return u.patch(ctx, path, fmt.Sprintf(
		`{"metadata":{"labels":{"app.kubernetes.io/managed-by":"Helm"},"annotations":{%q:%q,%q:%q,%q:%q}}}`,
		ownerName, u.chart.Name, ownerNamespace, u.chart.Namespace, resourcePolicy, keepPolicy))
}

// invalidateOwner makes a rollback apply the release again that loses an object, if that is one of Muster's.
func (s *session) invalidateOwner(ctx context.Context, owner ID, lost object) error {
	if owner.Name == "" || owner.Namespace == "" {
		return nil
	}
	h, err := s.history(ctx, owner)
	if err != nil || h.base == nil || h.base.fingerprint().Chart == "" {
		return err
	}
	base, err := s.revision(ctx, h.base)
	if err != nil || !base.has(lost) {
		return err
	}
	return s.invalidate(ctx, h)
}
