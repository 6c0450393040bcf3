package roles

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// maxUnknownFieldsSize bounds the fields of a record that this version does not know, in bytes. Whoever writes the record next
// carries them along, so nobody could take them out again.
const maxUnknownFieldsSize = 1 << 10

// encode returns a record of type T in the one form that the ledger keeps. The fields of from that T does not have, at
// every depth, go with it: a newer version wrote them, and the node that changes another field must not undo that.
func encode[T any](value T, from []byte) ([]byte, error) {
	text, err := json.Marshal(value)
	if err != nil {
		return nil, fmt.Errorf("encode record: %w", err)
	}
	fields, isObject := parseJSON(text).(map[string]any)
	if !isObject {
		return nil, fmt.Errorf("encode record: %.64q is not a JSON object", text)
	}
	known := len(text)
	if len(from) > 0 {
		mergeUnknown(reflect.TypeFor[T](), fields, parseJSON(from))
	}
	if v, exists := fields["version"]; !exists || v == json.Number("0") {
		fields["version"] = recordVersion
	}
	text, err = json.Marshal(fields)
	if err != nil {
		return nil, fmt.Errorf("encode record: %w", err)
	}
	if unknown := len(text) - known; unknown > maxUnknownFieldsSize {
		return nil, fmt.Errorf("%d bytes are in fields that this version does not know, more than %d", unknown, maxUnknownFieldsSize)
	}
	return text, nil
}

// parseJSON returns a JSON text as maps, lists, strings and numbers as they are written; nil if it is no JSON.
func parseJSON(text []byte) any {
	var tree any
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if d.Decode(&tree) != nil {
		return nil
	}
	return tree
}

// mergeUnknown adds to a value of type t, as JSON, what another one has in fields that t does not have. A known field that is
// absent was cleared (omitempty) and stays away. So does one in another spelling, such as "Leases" for "leases":
// encoding/json would read it, and nobody has judged it.
func mergeUnknown(t reflect.Type, value, from any) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch value := value.(type) {
	case map[string]any:
		if from, same := from.(map[string]any); same {
			mergeUnknownFields(t, value, from)
		}
	case []any:
		if from, same := from.([]any); same && t.Kind() == reflect.Slice {
			mergeUnknownItems(t.Elem(), value, from)
		}
	}
}

func mergeUnknownFields(t reflect.Type, value, from map[string]any) {
	if t.Kind() == reflect.Map {
		for key, item := range value {
			mergeUnknown(t.Elem(), item, from[key])
		}
		return
	}
	if t.Kind() != reflect.Struct {
		return
	}
	known := map[string]reflect.Type{}
	for _, field := range reflect.VisibleFields(t) {
		if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name != "" && name != "-" {
			known[name] = field.Type
		}
	}
	for name := range value { // a type that encodes itself may have others
		if known[name] == nil {
			known[name] = reflect.TypeFor[any]()
		}
	}
	for name, other := range from {
		if field := known[name]; field != nil {
			mergeUnknown(field, value[name], other)
			continue
		}
		sameIgnoringCase := func(ours string) bool { return strings.EqualFold(ours, name) }
		if !slices.ContainsFunc(slices.Collect(maps.Keys(known)), sameIgnoringCase) {
			value[name] = other
		}
	}
}

// mergeUnknownItems does the same for the items of a list. An item may have moved, so it is found by what t knows of it.
func mergeUnknownItems(t reflect.Type, value, from []any) {
	if !slices.ContainsFunc(value, func(item any) bool { _, isObject := item.(map[string]any); return isObject }) {
		return
	}
	other := map[string]any{}
	for _, item := range from {
		known := reflect.New(t)
		if text, err := json.Marshal(item); err != nil || json.Unmarshal(text, known.Interface()) != nil {
			continue
		}
		text, err := json.Marshal(known.Interface())
		if err != nil {
			continue
		}
		other[canonicalJSON(parseJSON(text))] = item
	}
	for _, item := range value {
		mergeUnknown(t, item, other[canonicalJSON(item)])
	}
}

// canonicalJSON returns a parsed JSON value as text, with its fields in order.
func canonicalJSON(value any) string {
	text, _ := json.Marshal(value) // it was JSON before
	return string(text)
}
