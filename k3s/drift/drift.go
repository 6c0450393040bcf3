// Package drift compares the objects in a cluster with what their manifests declare. It has no I/O.
package drift

import (
	"encoding/base64"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// Find returns how someone has changed what a manifest declares, or "". It names a key or a field, never a value.
// Pods stay ready with a wrong key or a wrong image.
func Find(declared, live *unstructured.Unstructured) string {
	// Operators and admission webhooks change objects by design, for example to renew a certificate.
	isEdited := slices.ContainsFunc(live.GetManagedFields(), func(entry metav1.ManagedFieldsEntry) bool {
		return strings.HasPrefix(entry.Manager, "kubectl")
	})
	var path []string
	switch kind := declared.GroupVersionKind().GroupKind().String(); {
	case kind == "Secret", kind == "ConfigMap":
		return findEditedKey(Data(declared), Data(live), isEdited)
	case !isEdited:
		return ""
	case strings.HasSuffix(kind, ".apps"):
		path = []string{"spec", "template", "spec"}
	case kind == "Ingress.networking.k8s.io":
		path = []string{"spec"}
	default:
		return ""
	}
	want, _, _ := unstructured.NestedMap(declared.Object, path...)
	got, _, _ := unstructured.NestedMap(live.Object, path...)
	for _, field := range slices.Sorted(maps.Keys(want)) {
		if !Includes(got[field], want[field]) {
			return fmt.Sprintf("its %s.%s was changed with kubectl", strings.Join(path, "."), field)
		}
	}
	return ""
}

func findEditedKey(declared, live map[string]string, isEdited bool) string {
	for _, key := range slices.Sorted(maps.Keys(declared)) {
		switch value, found := live[key]; {
		case declared[key] == "": // a placeholder
		case !found: // Kubernetes does not record who removed a field
			return fmt.Sprintf("its key %s was removed", key)
		case isEdited && value != declared[key]:
			return fmt.Sprintf("its key %s was changed with kubectl", key)
		}
	}
	return ""
}

// Data returns the decoded entries of a Secret or a ConfigMap, which may be nil.
func Data(o *unstructured.Unstructured) map[string]string {
	all := map[string]string{}
	if o == nil {
		return all
	}
	encodedField := "binaryData"
	plainField := "data"
	if o.GetKind() == "Secret" {
		encodedField = "data"
		plainField = "stringData"
	}
	encoded, _ := o.Object[encodedField].(map[string]any)
	for key, value := range encoded {
		text, _ := value.(string)
		decoded, _ := base64.StdEncoding.DecodeString(text) // the API server refuses the object otherwise
		all[key] = string(decoded)
	}
	plain, _ := o.Object[plainField].(map[string]any)
	for key, value := range plain {
		all[key], _ = value.(string)
	}
	return all
}

// Includes reports whether a live JSON value has everything that was declared. The API server adds defaults, drops zero
// values, and rewrites quantities such as 0.5 to 500m.
func Includes(live, declared any) bool {
	switch declared := declared.(type) {
	case map[string]any:
		fields, _ := live.(map[string]any)
		for name, value := range declared {
			if !Includes(fields[name], value) {
				return false
			}
		}
		return true
	case []any:
		items, _ := live.([]any)
		for _, value := range declared {
			if !slices.ContainsFunc(items, func(item any) bool { return Includes(item, value) }) {
				return false
			}
		}
		return true
	}
	if live == declared || slices.Contains([]any{nil, "", false, 0.0}, declared) {
		return true
	}
	want, isNumber := quantityOf(declared)
	got, _ := quantityOf(live)
	return isNumber && want.Equal(got)
}

// quantityRE excludes long exponents, which take very long to compare.
var quantityRE = regexp.MustCompile(`^-?[0-9.]+(e[+-]?[0-9]{1,2}|[A-Za-z]*)$`)

func quantityOf(value any) (resource.Quantity, bool) {
	text := fmt.Sprint(value)
	if !quantityRE.MatchString(text) {
		return resource.Quantity{}, false
	}
	quantity, err := resource.ParseQuantity(text)
	return quantity, err == nil
}
