package manifest

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/k3s/drift"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// An input is a Secret or a ConfigMap. Each of its keys has a random tag, which is replaced in the same write that
// replaces the key's value. A pod template has a digest of the tags that its pods use, so the workload's own controller
// restarts them. Unlike a checksum, that says nothing about a secret. It also changes when a value is changed back,
// because a pod may have started in between.
const (
	tagsAnnotation   = "muster/tags"
	inputsAnnotation = "muster/inputs"
	tagLength        = 8
)

const kindSecret, kindConfigMap = "Secret", "ConfigMap"

func isInput(o object) bool { return kindOf(o) == kindSecret || kindOf(o) == kindConfigMap }

func isWorkload(o object) bool {
	return slices.Contains([]string{"Deployment.apps", "StatefulSet.apps", "DaemonSet.apps"}, kindOf(o))
}

// markInputs annotates the inputs and the workloads among the objects that Helm is about to apply.
func (s *session) markInputs(ctx context.Context, objects []object, isRestore bool) error {
	inputs := map[string]object{}
	for _, o := range objects {
		if !isInput(o) {
			continue
		}
		live, _, err := s.get(ctx, o)
		if err != nil {
			return err
		}
		tag(o, live)
		if err := s.markReaders(ctx, o, live, isRestore); err != nil {
			return err
		}
		runsAsHook := live == nil || (!isRestore && strings.Contains(hookEvents(o), "upgrade"))
		if hookEvents(o) == "" || runsAsHook {
			inputs[nameOf(o)] = o
		}
	}
	for _, o := range objects {
		if err := s.stamp(ctx, o, inputs); err != nil {
			return err
		}
	}
	return nil
}

// tag annotates an input that is about to replace live, which may be nil.
func tag(o, live object) {
	// Server-side apply never removes a key that it has written as stringData.
	plain, _ := o.Object["stringData"].(map[string]any)
	for key, value := range plain {
		if text, isText := value.(string); isText || value == nil {
			mapAt(o.Object, "data")[key] = base64.StdEncoding.EncodeToString([]byte(text))
			delete(plain, key)
		}
	}
	tags := map[string]string{}
	liveTags := tagsOf(live)
	liveContent := drift.Data(live)
	for key, value := range drift.Data(o) {
		tags[key] = liveTags[key]
		if tags[key] == "" || value != liveContent[key] {
			tags[key] = rand.Text()[:tagLength]
		}
	}
	text, _ := json.Marshal(tags) // strings are always encodable
	mapAt(o.Object, "metadata", "annotations")[tagsAnnotation] = string(text)
}

func tagsOf(o object) (tags map[string]string) {
	_ = json.Unmarshal([]byte(annotation(o, tagsAnnotation)), &tags) // an input that no chart has written has none
	return tags
}

// lookUp returns the input that a reference names, or nil. It reads it from the cluster unless it is known, and adds it.
func (s *session) lookUp(ctx context.Context, ref reference, known map[string]object) (input object, err error) {
	input, isKnown := known[nameOf(ref.input)]
	if !isKnown {
		input, _, err = s.get(ctx, ref.input)
		known[nameOf(ref.input)] = input
	}
	return input, err
}

// stamp annotates the pod template of a workload that has rolling updates.
func (s *session) stamp(ctx context.Context, o object, known map[string]object) error {
	if updatesOnDelete(o) {
		return nil
	}
	var used []string
	for _, ref := range referencesOf(o) {
		input, err := s.lookUp(ctx, ref, known)
		if err != nil {
			return err
		}
		for key, tag := range tagsOf(input) {
			if ref.uses(key) {
				used = append(used, tag)
			}
		}
	}
	slices.Sort(used)
	if len(used) > 0 {
		setStamp(o.Object, fmt.Sprintf("%.8x", sha256.Sum256([]byte(strings.Join(used, " ")))))
	}
	return nil
}

func setStamp(fields map[string]any, stamp string) {
	mapAt(fields, "spec", "template", "metadata", "annotations")[inputsAnnotation] = stamp
}

func stampOf(o object) string {
	stamp, _, _ := unstructured.NestedString(o.Object, "spec", "template", "metadata", "annotations", inputsAnnotation)
	return stamp
}

// reference is a pod's use of some keys of an input, or of all if keys is nil.
type reference struct {
	input object
	keys  []string
}

func (r reference) uses(key string) bool { return r.keys == nil || slices.Contains(r.keys, key) }

// referenceFields are the fields of a pod's spec that name an input: in env, envFrom, volumes and projections.
var referenceFields = map[string]string{
	"secretKeyRef": kindSecret, "secretRef": kindSecret, "secret": kindSecret,
	"configMapKeyRef": kindConfigMap, "configMapRef": kindConfigMap, "configMap": kindConfigMap,
}

// referencesOf returns nothing unless the object is a workload.
func referencesOf(o object) []reference {
	if !isWorkload(o) {
		return nil
	}
	return referencesIn(o.GetNamespace(), o.Object["spec"])
}

func referencesIn(namespace string, spec any) (all []reference) {
	var visit func(field string, value any)
	visit = func(field string, value any) {
		switch value := value.(type) {
		case []any:
			for _, item := range value {
				visit(field, item)
			}
		case map[string]any:
			if ref := newReference(referenceFields[field], namespace, value); ref.input != nil {
				all = append(all, ref)
			}
			for _, key := range slices.Sorted(maps.Keys(value)) {
				visit(key, value[key])
			}
		}
	}
	visit("spec", spec)
	return all
}

// newReference returns the zero value without a kind or a name.
func newReference(kind, namespace string, fields map[string]any) (ref reference) {
	name, _ := fields["name"].(string)
	secretName, _ := fields["secretName"].(string)
	name = cmp.Or(name, secretName)
	if kind == "" || name == "" {
		return ref
	}
	ref.input = kubeapi.NewObject("v1", kind, namespace, name)
	items, _ := fields["items"].([]any)
	for _, item := range append([]any{fields}, items...) {
		selector, _ := item.(map[string]any)
		if key, hasKey := selector["key"].(string); hasKey {
			ref.keys = append(ref.keys, key)
		}
	}
	return ref
}
