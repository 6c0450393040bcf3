package manifest

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/drift"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/workloads"
)

// Each claim of an accepted release is recorded in a ConfigMap, with the object that would create it again: itself, a
// StatefulSet or an operator's resource. Deleting the record gives the claim up.
const (
	kindClaim  = "PersistentVolumeClaim"
	labelClaim = "muster/claim"

	keyClaim = "claim"
	keyOwner = "owner"
)

// records returns the claims' records by their owners' names.
func (s *session) records(ctx context.Context) (map[string][]corev1.ConfigMap, error) {
	all, err := kubeapi.List[corev1.ConfigMap](ctx, s.api, k3s.ClaimRecordsPath, labelClaim, kubeapi.WholeObjects)
	byOwner := map[string][]corev1.ConfigMap{}
	for _, r := range all {
		byOwner[r.Data[keyOwner]] = append(byOwner[r.Data[keyOwner]], r)
	}
	return byOwner, err
}

// claims returns the cluster's claims, without those that are being deleted.
func (s *session) claims(ctx context.Context) ([]metav1.PartialObjectMetadata, error) {
	all, err := kubeapi.List[metav1.PartialObjectMetadata](ctx, s.api, "/api/v1/persistentvolumeclaims", "", kubeapi.OnlyMetadata)
	return slices.DeleteFunc(all, func(c metav1.PartialObjectMetadata) bool { return c.DeletionTimestamp != nil }), err
}

// creates reports whether applying an object leads to a claim. A pod's own claims are scratch space.
func creates(o object, claim metav1.ObjectMeta) bool {
	switch {
	case claim.Namespace != o.GetNamespace(), kindOf(o) == "Pod":
		return false
	case kindOf(o) == kindClaim:
		return claim.Name == o.GetName()
	case kindOf(o) == "StatefulSet.apps": // TEMPLATE-SET-ORDINAL
		templates, _ := mapAt(o.Object, "spec")["volumeClaimTemplates"].([]any)
		name, isOfSet := strings.CutSuffix(strings.TrimRight(claim.Name, "0123456789"), "-"+o.GetName()+"-")
		return isOfSet && slices.ContainsFunc(templates, func(template any) bool {
			return drift.Includes(template, map[string]any{"metadata": map[string]any{"name": name}})
		})
	}
	return slices.ContainsFunc(claim.OwnerReferences, func(r metav1.OwnerReference) bool {
		return r.Kind == o.GetKind() && r.Name == o.GetName()
	})
}

// recordClaims replaces the records of the objects that have claims now.
func (s *session) recordClaims(ctx context.Context, objects []object) error {
	records, recordsErr := s.records(ctx)
	claims, err := s.claims(ctx)
	if err := errors.Join(recordsErr, err); err != nil {
		return err
	}
	for _, o := range objects {
		var current []string
		for _, claim := range claims {
			if !creates(o, claim.ObjectMeta) {
				continue
			}
			name := k3s.ClaimRecordName(claim.Namespace, claim.Name)
			current = append(current, name)
			err = errors.Join(err, s.put(ctx, k3s.ClaimRecordsPath, name, corev1.ConfigMap{
				ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{labelClaim: "true"}},
				Data:       map[string]string{keyClaim: claim.Name, keyOwner: nameOf(o)},
			}))
		}
		for _, r := range records[nameOf(o)] {
			if err == nil && len(current) > 0 && !slices.Contains(current, r.Name) {
				err = kubeapi.IgnoreAbsent(s.api.Delete(ctx, k3s.ClaimRecordsPath+"/"+r.Name, string(r.UID)))
			}
		}
	}
	return err
}

// vanished explains the loss for each owner whose claims are all gone, by its name.
func (s *session) vanished(ctx context.Context) (map[string]string, error) {
	records, recordsErr := s.records(ctx)
	claims, err := s.claims(ctx)
	if err := errors.Join(recordsErr, err); err != nil {
		return nil, err
	}
	reasons := map[string]string{}
	for owner, own := range records {
		var names []string
		for _, r := range own {
			names = append(names, r.Name)
		}
		isOwn := func(c metav1.PartialObjectMetadata) bool { // an operator replaces claims under other names
			isOwner := func(r metav1.OwnerReference) bool { return describe(r.Kind, c.Namespace, r.Name) == owner }
			isNamed := slices.Contains(names, k3s.ClaimRecordName(c.Namespace, c.Name))
			return isNamed || slices.ContainsFunc(c.OwnerReferences, isOwner)
		}
		if !slices.ContainsFunc(claims, isOwn) {
			reasons[owner] = "its claim was deleted. Restore it, or allow an empty volume with " +
				"`kubectl -n kube-system delete configmap " + strings.Join(names, " ") + "`"
		}
	}
	return reasons, nil
}

// Observe is [helm.Client.Observe], and says why [Client.Repair] would not restore an object.
func (c *Client) Observe(ctx context.Context, chart helm.Chart) ([]workloads.Object, error) {
	objects, err := c.Client.Observe(ctx, chart)
	isDown := func(o workloads.Object) bool { return o.NotReady != "" && len(o.Pods)+len(o.OwnedPods) == 0 }
	if err != nil || !slices.ContainsFunc(objects, isDown) {
		return objects, err
	}
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	reasons, err := s.vanished(ctx)
	for i, o := range objects {
		if isDown(o) {
			objects[i].NotReady = cmp.Or(reasons[describe(o.Kind, o.Namespace, o.Name)], o.NotReady)
		}
	}
	return objects, err
}

// checkClaims returns a [*helm.ChartError] if applying the objects would replace lost data with an empty volume. That
// includes a restart: a claim that is being deleted lasts only as long as its pod.
func (s *session) checkClaims(ctx context.Context, chart helm.Chart, objects ...object) error {
	reasons, err := s.vanished(ctx)
	if err != nil {
		return err
	}
	for _, o := range objects {
		if reason, hasVanished := reasons[nameOf(o)]; hasVanished && !isStopped(o) {
			return &helm.ChartError{Chart: chart.Name, Kind: helm.Definite, Message: nameOf(o) + ": " + reason}
		}
	}
	return nil
}

func isStopped(o object) bool {
	n, isSet := replicasOf(o)
	return isSet && n == 0
}
