package kubeapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/muster-edge/muster/internal/process"
)

// errUnknownKind is wrapped if the API server does not serve an object's kind.
var errUnknownKind = errors.New("the API server does not serve this kind")

// Resolver finds the paths of objects of any kind. It remembers what the API server serves, so it must be replaced when
// CRDs change.
type Resolver struct {
	Client *Client

	resources map[string][]metav1.APIResource // by API version
}

// Locate returns an object's path, and whether its kind has a status. Without a name, that is the path of the
// collection, and without a namespace too, of the one across all namespaces.
func (r *Resolver) Locate(ctx context.Context, o *unstructured.Unstructured) (objectPath string, hasStatus bool, err error) {
	base := "/apis/" + o.GetAPIVersion()
	if o.GetAPIVersion() == "v1" {
		base = "/api/v1"
	}
	if r.resources == nil {
		r.resources = map[string][]metav1.APIResource{}
	}
	resources, known := r.resources[base]
	if !known {
		var list metav1.APIResourceList
		if err := r.Client.GetJSON(ctx, base, &list); err != nil && !IsAbsent(err) {
			return "", false, err
		}
		resources = list.APIResources
		r.resources[base] = list.APIResources
	}
	for _, resource := range resources {
		switch {
		case resource.Kind != o.GetKind():
		case strings.Contains(resource.Name, "/"):
			hasStatus = hasStatus || path.Base(resource.Name) == "status"
		case resource.Namespaced && o.GetNamespace() != "":
			objectPath = path.Join(base, "namespaces", url.PathEscape(o.GetNamespace()), resource.Name, url.PathEscape(o.GetName()))
		default:
			objectPath = path.Join(base, resource.Name, url.PathEscape(o.GetName()))
		}
	}
	if objectPath == "" {
		return "", false, fmt.Errorf("%s: %w", o.GroupVersionKind().GroupKind(), errUnknownKind)
	}
	return objectPath, hasStatus, nil
}

// Get reads an object, and returns its path.
func (r *Resolver) Get(ctx context.Context, o *unstructured.Unstructured, into any) (objectPath string, err error) {
	if objectPath, _, err = r.Locate(ctx, o); err != nil {
		return "", err
	}
	return objectPath, r.Client.GetJSON(ctx, objectPath, into)
}

// Await waits for up to 30 seconds until discovery lists the kinds that are true in served, and none of the others. It
// lags behind a change to a CRD, whose condition Established stays true meanwhile. A timeout is not an error.
func (r *Resolver) Await(ctx context.Context, served map[schema.GroupVersionKind]bool) error {
	const timeout, interval = 30 * time.Second, 250 * time.Millisecond
	deadline := time.Now().Add(timeout)
	for kind, want := range served {
		var o unstructured.Unstructured
		o.SetGroupVersionKind(kind)
		for {
			clear(r.resources)
			_, _, err := r.Locate(ctx, &o)
			if IgnoreAbsent(err) != nil {
				return err
			}
			if isServed := err == nil; isServed == want || time.Now().After(deadline) {
				break
			}
			if err := process.Sleep(ctx, interval); err != nil {
				return err
			}
		}
	}
	return nil
}

// IsAbsent reports whether an error means that an object does not exist.
func IsAbsent(err error) bool {
	return errors.Is(err, errUnknownKind) || IsStatus(err, http.StatusNotFound)
}

// IgnoreAbsent returns nil if [IsAbsent] holds, and otherwise err.
func IgnoreAbsent(err error) error {
	if IsAbsent(err) {
		return nil
	}
	return err
}

// CollectionPath returns the path of a resource's objects in a namespace, or in all of them if that is empty.
func CollectionPath(api, namespace, resource string) string {
	if namespace == "" {
		return path.Join(api, resource)
	}
	return path.Join(api, "namespaces", url.PathEscape(namespace), resource)
}

// NewObject returns an object that has only its identity.
func NewObject(apiVersion, kind, namespace, name string) *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": apiVersion, "kind": kind, "metadata": map[string]any{"namespace": namespace, "name": name},
	}}
}
