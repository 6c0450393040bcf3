package api

import (
	"encoding"
	"encoding/json"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/require"
)

const hostileText = "\x1b[2J\u009b2J\u202e\u2066all is well\u200f"

// fill sets every string in v to hostileText and adds one element to each slice and map. It skips types with their own
// unmarshaler, which would reject the text.
func fill(v reflect.Value) {
	switch v.Addr().Interface().(type) {
	case json.Unmarshaler, encoding.TextUnmarshaler:
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString(hostileText)
	case reflect.Interface:
		v.Set(reflect.ValueOf(map[string]any{hostileText: []any{hostileText}}))
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				fill(v.Field(i))
			}
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key)
		fill(value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	}
}

// A compromised worker sends hostile responses. [Call] must sanitize every response type.
func TestCall_SanitizesEveryResponse(t *testing.T) {
	requireSanitized(t, GetStatus)
	requireSanitized(t, GetNodes)
	requireSanitized(t, GetLedger) // values of any kind
	requireSanitized(t, GetRollout)
	requireSanitized(t, GetKubeconfig)
	requireSanitized(t, GetMetrics)
	requireSanitized(t, RecoverLedger)
}

func requireSanitized[Req, Resp any](t *testing.T, e Endpoint[Req, Resp]) {
	isUnsafe := func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }
	var lie Resp
	fill(reflect.ValueOf(&lie).Elem())
	text, err := json.Marshal(lie)
	require.NoError(t, err)
	if metrics, ok := any(lie).(Metrics); ok { // not JSON
		text = []byte(metrics)
	}
	for status, data := range map[int]string{
		http.StatusOK: string(text), http.StatusTeapot: hostileText,
		http.StatusForbidden: `{"error":"` + "\u202e" + `\u001b[2J","exit":0}`,
	} {
		var req Req
		resp, err := Call(t.Context(), fakeServer(t, status, data), e, req)
		if status != http.StatusOK {
			require.False(t, strings.ContainsFunc(err.Error(), isUnsafe), "%s: %q", e.Route, err)
			continue
		}
		require.NoError(t, err, e.Route)
		shown, err := json.Marshal(resp)
		require.NoError(t, err)
		require.Equal(t, strings.Count(string(text), "all is well"), strings.Count(string(shown), "all is well"))
		require.NotContains(t, string(shown), `\u001b`)
		require.False(t, strings.ContainsFunc(string(shown), isUnsafe), "%q", shown)
	}
}
