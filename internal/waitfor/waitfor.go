// Package waitfor evaluates the conditions of `kubectl wait --for` on Kubernetes objects.
//
// It accepts condition=TYPE[=STATUS] and jsonpath={PATH}=VALUE. Unlike in kubectl, "|" separates alternative values, a
// condition's type and status are case-sensitive, and its observedGeneration is ignored.
package waitfor

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/json"
	"k8s.io/client-go/util/jsonpath"

	"github.com/muster-edge/muster/internal/sanitize"
)

// Condition is a parsed condition.
type Condition struct {
	field  string // the condition's type, or the path as written
	path   *jsonpath.JSONPath
	values []string
}

var (
	conditionForm = regexp.MustCompile(`^condition=([\w./-]+)(?:=((?:True|False|Unknown)(?:\|(?:True|False|Unknown))*))?$`)
	jsonPathForm  = regexp.MustCompile(`^jsonpath=(\{\.[^{}]+\})=([^=|]+(?:\|[^=|]+)*)$`)
)

// Parse parses a condition.
func Parse(text string) (Condition, error) {
	var path string
	match := jsonPathForm.FindStringSubmatch(text)
	if match != nil {
		path = match[1]
	} else if match = conditionForm.FindStringSubmatch(text); match != nil {
		path = fmt.Sprintf("{.status.conditions[?(@.type==%q)].status}", match[1])
	} else {
		return Condition{}, errors.New("must be condition=TYPE[=True|False|Unknown] or jsonpath={.PATH}=VALUE[|VALUE…]")
	}
	c := Condition{field: match[1], path: jsonpath.New(""), values: strings.Split(cmp.Or(match[2], "True"), "|")}
	if err := c.path.AllowMissingKeys(true).Parse(path); err != nil {
		return Condition{}, fmt.Errorf("has an invalid JSONPath: %w", err)
	}
	return c, nil
}

// Check returns an error unless an object, in JSON, meets the condition. If the path selects several values, all must
// match. The error has nothing of the object but one sanitised and truncated scalar.
func (c Condition) Check(object []byte) error {
	values := c.scalars(object)
	if len(values) == 0 {
		return fmt.Errorf("%s is not set", c.field)
	}
	for _, value := range values {
		if !slices.Contains(c.values, value) {
			return fmt.Errorf("%s is \"%.64s\", not %s", c.field, sanitize.Line(value), strings.Join(c.values, " or "))
		}
	}
	return nil
}

// scalars returns the values at the path, or nil if one is not a scalar. It drops errors, because they quote the object.
func (c Condition) scalars(object []byte) []string {
	defer func() { _ = recover() }() // the library uses reflection, and a worker may have written the object
	var decoded map[string]any
	if json.Unmarshal(object, &decoded) != nil { // unlike encoding/json, it keeps integers
		return nil
	}
	results, err := c.path.FindResults(decoded)
	if err != nil {
		return nil
	}
	var all []string
	for _, result := range slices.Concat(results...) {
		switch value := result.Interface().(type) {
		case string, bool, int64, float64:
			all = append(all, fmt.Sprint(value))
		default:
			return nil
		}
	}
	return all
}
