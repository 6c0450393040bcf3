// Package manifest edits and checks the objects that a chart has rendered, to give guarantees that Helm does not. It
// knows neither Helm's records nor its errors.
//
//   - A workload restarts when a Secret or ConfigMap of its pods changes (inputs.go).
//   - Pods that nothing restarts for such a change can be found (outdated.go).
//   - A rollback restores the objects that were accepted, not a new rendering of their chart (accepted.go).
//   - Objects that were deleted or edited are restored without running hooks (repair.go).
//   - A claim that has vanished is not replaced with an empty one (claims.go).
//
// Its records are in kube-system, so they survive the deletion of the application's namespace, and are restored with
// the datastore. Every step can be interrupted and repeated.
package manifest

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Client extends a Helm client. It is not safe for concurrent use.
type Client struct {
	*helm.Client

	Log *slog.Logger
}

// Apply is [helm.Client.Apply] with the package's guarantees.
func (c *Client) Apply(ctx context.Context, chart helm.Chart, opts helm.Options) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	if opts.Restore {
		if opts.Manifest, err = s.recall(ctx, chart); err != nil {
			return err
		}
	}
	opts.Edit = func(objects []object) error {
		s.resolver = &kubeapi.Resolver{Client: s.api} // the chart may have added CRDs
		if err := s.checkClaims(ctx, chart, objects...); err != nil {
			return err
		}
		return s.markInputs(ctx, objects, opts.Restore)
	}
	return c.Client.Apply(ctx, chart, opts)
}

type object = *unstructured.Unstructured

// requestTimeout allows for an admission webhook's maximum of 30 seconds.
const requestTimeout = 35 * time.Second

// session is the state of one call of a [Client].
type session struct {
	api      *kubeapi.Client
	resolver *kubeapi.Resolver
	log      *slog.Logger
}

func (c *Client) open() (*session, error) {
	api, err := kubeapi.Open(c.Kubeconfig, requestTimeout)
	return &session{api: api, resolver: &kubeapi.Resolver{Client: api}, log: c.Log}, err
}

// get returns an object as it is in the cluster, or nil. path is empty if its kind is not served.
func (s *session) get(ctx context.Context, o object) (live object, path string, err error) {
	if path, _, err = s.resolver.Locate(ctx, o); err != nil {
		return nil, "", kubeapi.IgnoreAbsent(err)
	}
	live = &unstructured.Unstructured{}
	if err := s.api.GetJSON(ctx, path, &live.Object); err != nil {
		return nil, path, kubeapi.IgnoreAbsent(err)
	}
	return live, path, nil
}

// send makes a request with a JSON body. PATCH is a merge patch.
func (s *session) send(ctx context.Context, method, path string, body any) error {
	text, err := json.Marshal(body)
	if err == nil {
		_, err = s.api.Do(ctx, method, path, text)
	}
	return err
}

// put creates or updates an object in a collection.
func (s *session) put(ctx context.Context, collection, name string, body any) error {
	err := s.send(ctx, http.MethodPatch, collection+"/"+name, body)
	if kubeapi.IsAbsent(err) {
		return s.send(ctx, http.MethodPost, collection, body)
	}
	return err
}

// isRefused reports whether the API server has answered with an error.
func isRefused(err error) bool {
	_, ok := errors.AsType[*kubeapi.StatusError](err)
	return ok
}

// kindOf returns a name such as "Deployment.apps", or "Pod" in the core group.
func kindOf(o object) string { return o.GroupVersionKind().GroupKind().String() }

// nameOf identifies an object, also for a person.
func nameOf(o object) string { return describe(o.GetKind(), o.GetNamespace(), o.GetName()) }

func describe(kind, namespace, name string) string { return kind + " " + namespace + "/" + name }

// annotation returns "" for a nil object. Unlike GetAnnotations, it tolerates the nulls that templates produce.
func annotation(o object, key string) string {
	if o == nil {
		return ""
	}
	value, _, _ := unstructured.NestedString(o.Object, "metadata", "annotations", key)
	return value
}

// hookEvents returns when Helm creates the object, or "" if it is not a hook.
func hookEvents(o object) string { return annotation(o, "helm.sh/hook") }

// mapAt returns the map at a path, which it creates if it is missing or null.
func mapAt(fields map[string]any, path ...string) map[string]any {
	for _, key := range path {
		next, isMap := fields[key].(map[string]any)
		if !isMap {
			next = map[string]any{}
			fields[key] = next
		}
		fields = next
	}
	return fields
}
