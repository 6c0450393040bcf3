package helm

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Charts share Namespaces. Helm lets only one release own an object, and applies the objects of all releases as the
// same field manager, so that one chart's Namespace would remove the labels of another's. Muster therefore applies
// Namespaces itself, with a field manager for each release.

const (
	kindNamespace  = "Namespace"
	namespacesPath = "/api/v1/namespaces"
)

func (id ID) fieldManager() string { return "helm/" + id.String() }

func bareNamespace(name string) []byte {
	return fmt.Appendf(nil, `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":%q}}`, name)
}

// ensureNamespace creates a Namespace unless it exists. Helm's --create-namespace would overwrite it.
func (s *session) ensureNamespace(ctx context.Context, name string) error {
	_, err := s.api.Get(ctx, namespacesPath+"/"+name)
	if kubeapi.IsAbsent(err) {
		_, err = s.api.Do(ctx, http.MethodPost, namespacesPath, bareNamespace(name))
	}
	return err
}

// applyNamespace applies a Namespace of a release.
func (s *session) applyNamespace(ctx context.Context, id ID, o object) error {
	o.SetNamespace("")
	unstructured.RemoveNestedField(o.Object, "metadata", "annotations", "postrenderer.helm.sh/postrender-filename")
	body, err := json.Marshal(o.Object)
	if err != nil {
		return err
	}
	return s.api.ApplyAs(ctx, id.fieldManager(), namespacesPath+"/"+url.PathEscape(o.GetName()), body)
}

// withdrawFromNamespaces removes the labels and annotations that a release has set on Namespaces other than those among
// the objects. A failed version's Pod Security label could keep the previous version's pods from starting.
func (s *session) withdrawFromNamespaces(ctx context.Context, id ID, objects []object) error {
	all, err := kubeapi.List[metav1.PartialObjectMetadata](ctx, s.api, namespacesPath, "", kubeapi.OnlyMetadata)
	if err != nil {
		return err
	}
	isOurs := func(f metav1.ManagedFieldsEntry) bool { return f.Manager == id.fieldManager() }
	for _, live := range all {
		isSame := func(o object) bool { return o.groupKind() == kindNamespace && o.GetName() == live.Name }
		if !slices.ContainsFunc(live.ManagedFields, isOurs) || slices.ContainsFunc(objects, isSame) {
			continue
		}
		if err := s.api.ApplyAs(ctx, id.fieldManager(), namespacesPath+"/"+live.Name, bareNamespace(live.Name)); err != nil {
			return err
		}
	}
	return nil
}
