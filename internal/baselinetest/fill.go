package baselinetest

import (
	"encoding"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
)

// sampleTexts has a valid value for each type that parses itself. A type gets the first that it accepts.
var sampleTexts = []string{
	"2026-01-02T03:04:05Z", "192.0.2.1", "192.0.2.0/24", "192.0.2.1:4847", "/ip4/192.0.2.1/tcp/4847", "5m0s", "3",
	"12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN", "Sat 22:00-04:00 Europe/Berlin",
	strings.Repeat("1", 64), "sha256:" + strings.Repeat("1", 64), "v1.36.2+k3s1",
}

// fill sets every exported field of v, at every depth, to a value that encoding/json does not omit. outer lists the
// types that contain v, to end the recursion of a type that contains itself.
func fill(v reflect.Value, outer []reflect.Type) {
	if slices.Contains(outer, v.Type()) || fillFromText(v) {
		return
	}
	outer = append(outer, v.Type())
	switch v.Kind() {
	case reflect.Struct:
		for field, value := range v.Fields() {
			isEmbeddedStruct := field.Anonymous && field.Type.Kind() == reflect.Struct
			if field.Tag.Get("json") != "-" && (field.IsExported() || isEmbeddedStruct) {
				fill(value, outer)
			}
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), outer)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), outer)
	case reflect.Array:
		for i := range v.Len() {
			fill(v.Index(i), outer)
		}
	case reflect.Map:
		key, item := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key, outer)
		fill(item, outer)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, item)
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String, reflect.Interface:
		v.Set(reflect.ValueOf("text").Convert(v.Type()))
	default:
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
	}
}

// fillFromText sets a value whose type parses itself, and reports whether it is one.
func fillFromText(v reflect.Value) bool {
	if !v.CanSet() {
		return false
	}
	switch value := v.Addr().Interface().(type) {
	case *json.RawMessage:
		*value = json.RawMessage(`{}`)
		return true
	case encoding.TextUnmarshaler:
		for _, text := range sampleTexts {
			if value.UnmarshalText([]byte(text)) == nil {
				return true
			}
		}
		panic("baselinetest: add a value of " + v.Type().String() + " to sampleTexts")
	}
	return false
}
