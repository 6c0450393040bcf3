package helm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// requestTimeout limits one request to the API server. It allows for an admission webhook's maximum of 30 seconds.
const requestTimeout = 35 * time.Second

// pollInterval is the pause between two requests while waiting for an object.
const pollInterval = 250 * time.Millisecond

// session is the state of one call of a [Client].
type session struct {
	*Client

	api       *kubeapi.Client
	binary    string                          // set by findHelm
	resources map[string][]metav1.APIResource // by API version
}

func (c *Client) open() (*session, error) {
	api, err := kubeapi.Open(c.Kubeconfig, requestTimeout)
	return &session{Client: c, api: api, resources: map[string][]metav1.APIResource{}}, err
}

func (s *session) findHelm(ctx context.Context) (err error) {
	s.binary, err = s.Binary.Find(ctx)
	return err
}

// object is a Kubernetes object in a manifest.
type object struct{ unstructured.Unstructured }

// objectKey identifies an object in every version of its API.
type objectKey struct{ groupKind, namespace, name string }

// groupKind returns a name such as "Deployment.apps", or "Pod" in the core group.
func (o object) groupKind() string { return o.GroupVersionKind().GroupKind().String() }

func (o object) key() objectKey { return objectKey{o.groupKind(), o.GetNamespace(), o.GetName()} }

// The annotations that name the release to which an object belongs.
const (
	ownerName      = "meta.helm.sh/release-name"
	ownerNamespace = "meta.helm.sh/release-namespace"
)

func ownerOf(o metav1.ObjectMeta) ID {
	return ID{o.Annotations[ownerNamespace], o.Annotations[ownerName]}
}

// errInvalidManifest omits the cause, which may quote a secret.
var errInvalidManifest = errors.New("the manifest is not valid YAML")

// parseManifest returns the named objects in a stream of YAML documents. Those without a namespace get the given one,
// even if their kind has none.
func parseManifest(text []byte, namespace string) ([]object, error) {
	var all []object
	var add func(fields map[string]any)
	add = func(fields map[string]any) {
		o := object{unstructured.Unstructured{Object: fields}}
		if items, ok := fields["items"].([]any); ok && strings.HasSuffix(o.GetKind(), "List") {
			for _, item := range items {
				fields, _ := item.(map[string]any)
				add(fields)
			}
		} else if o.GetKind() != "" && o.GetName() != "" {
			o.SetNamespace(cmp.Or(o.GetNamespace(), namespace))
			all = append(all, o)
		}
	}
	for decoder := yaml.NewYAMLToJSONDecoder(bytes.NewReader(text)); ; {
		var fields map[string]any
		if err := decoder.Decode(&fields); errors.Is(err, io.EOF) {
			return all, nil
		} else if err != nil {
			return nil, errInvalidManifest
		}
		add(fields)
	}
}

// without returns the objects that are not among others.
func without(objects, others []object) (rest []object) {
	excluded := map[objectKey]bool{}
	for _, o := range others {
		excluded[o.key()] = true
	}
	for _, o := range objects {
		if !excluded[o.key()] {
			rest = append(rest, o)
		}
	}
	return rest
}

// only returns the objects that match.
func only(objects []object, matches func(object) bool) []object {
	return slices.DeleteFunc(slices.Clone(objects), func(o object) bool { return !matches(o) })
}

// errUnknownKind is wrapped if the API server does not serve an object's kind.
var errUnknownKind = errors.New("the API server does not serve this kind")

// locate returns an object's path, and whether its kind has a status.
func (s *session) locate(ctx context.Context, o object) (objectPath string, hasStatus bool, err error) {
	base := "/apis/" + o.GetAPIVersion()
	if o.GetAPIVersion() == "v1" {
		base = "/api/v1"
	}
	resources, known := s.resources[base]
	if !known {
		var list metav1.APIResourceList
		if err := s.api.GetJSON(ctx, base, &list); err != nil && !isAbsent(err) {
			return "", false, err
		}
		resources, s.resources[base] = list.APIResources, list.APIResources
	}
	for _, r := range resources {
		switch {
		case r.Kind != o.GetKind():
		case strings.Contains(r.Name, "/"):
			hasStatus = hasStatus || path.Base(r.Name) == "status"
		case r.Namespaced:
			objectPath = path.Join(base, "namespaces", url.PathEscape(o.GetNamespace()), r.Name, url.PathEscape(o.GetName()))
		default:
			objectPath = path.Join(base, r.Name, url.PathEscape(o.GetName()))
		}
	}
	if objectPath == "" {
		return "", false, fmt.Errorf("%s: %w", o.groupKind(), errUnknownKind)
	}
	return objectPath, hasStatus, nil
}

// get reads an object, and returns its path.
func (s *session) get(ctx context.Context, o object, into any) (objectPath string, err error) {
	if objectPath, _, err = s.locate(ctx, o); err != nil {
		return "", err
	}
	return objectPath, s.api.GetJSON(ctx, objectPath, into)
}

// collectionPath returns the path of a resource's objects in a namespace, or in all of them if that is empty.
func collectionPath(api, namespace, resource string) string {
	if namespace == "" {
		return path.Join(api, resource)
	}
	return path.Join(api, "namespaces", url.PathEscape(namespace), resource)
}

// isAbsent reports whether an error means that an object does not exist.
func isAbsent(err error) bool {
	return errors.Is(err, errUnknownKind) || kubeapi.IsStatus(err, http.StatusNotFound)
}

func ignoreAbsent(err error) error {
	if isAbsent(err) {
		return nil
	}
	return err
}

// patch applies a JSON merge patch to an object, if that exists.
func (s *session) patch(ctx context.Context, path, patch string) error {
	_, err := s.api.Do(ctx, http.MethodPatch, path, []byte(patch))
	return ignoreAbsent(err)
}

// Media types for [list].
const (
	wholeObjects = "application/json"
	onlyMetadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
)

// list returns the objects of a collection that match a label selector.
func list[T any](ctx context.Context, s *session, path, selector, accept string) (all []T, err error) {
	query := url.Values{"labelSelector": {selector}, "limit": {"100"}}
	for {
		body, err := s.api.GetAs(ctx, path+"?"+query.Encode(), accept)
		if err != nil {
			return nil, err
		}
		var page struct {
			Metadata metav1.ListMeta
			Items    []T
		}
		if err := kubeapi.Decode(body, &page); err != nil {
			return nil, fmt.Errorf("read %s: %w", path, err)
		}
		if all = append(all, page.Items...); page.Metadata.Continue == "" {
			return all, nil
		}
		query.Set("continue", page.Metadata.Continue)
	}
}
