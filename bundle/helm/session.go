package helm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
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

	api      *kubeapi.Client
	binary   string // set by findHelm
	resolver kubeapi.Resolver
}

func (c *Client) open() (*session, error) {
	api, err := kubeapi.Open(c.Kubeconfig, requestTimeout)
	return &session{Client: c, api: api, resolver: kubeapi.Resolver{Client: api}}, err
}

func (s *session) findHelm(ctx context.Context) (err error) {
	s.binary, err = s.Binary.Find(ctx)
	return err
}

// object is a Kubernetes object in a manifest.
type object struct{ unstructured.Unstructured }

func exported(objects []object) (all []*unstructured.Unstructured) {
	for _, o := range objects {
		all = append(all, &o.Unstructured)
	}
	return all
}

// objectKey identifies an object in every version of its API.
type objectKey struct{ groupKind, namespace, name string }

// groupKind returns a name such as "Deployment.apps", or "Pod" in the core group.
func (o object) groupKind() string { return o.GroupVersionKind().GroupKind().String() }

func (o object) isCustom() bool { return kubeapi.IsCustom(o.GroupVersionKind()) }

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

// get reads an object, and returns its path.
func (s *session) get(ctx context.Context, o object, into any) (objectPath string, err error) {
	return s.resolver.Get(ctx, &o.Unstructured, into)
}

// patch applies a JSON merge patch to an object, if that exists.
func (s *session) patch(ctx context.Context, path, patch string) error {
	_, err := s.api.Do(ctx, http.MethodPatch, path, []byte(patch))
	return kubeapi.IgnoreAbsent(err)
}
