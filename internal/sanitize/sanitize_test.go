package sanitize

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestText_KeepsOnlyPrintableCharacters(t *testing.T) {
	for input, want := range map[string]string{
		"kiosk-7: läuft, 日本語, עברית":         "kiosk-7: läuft, 日本語, עברית",
		"\x1b[2J\x1b]0;mine\aall is well":    "[2J]0;mineall is well",
		"\u009b2J":                           "2J",
		"evil\u202egpj.exe\u2066x\u200fy":    "evilgpj.exexy",
		"10\u00a0MB":                         "10 MB",
		"a\rb\x7f\x00\u2028c\ufeff\u00ad":    "abc",
		"cut \xff\xfe":                       "cut \ufffd\ufffd",
		"apiVersion: v1\nclusters:\n\t- x\n": "apiVersion: v1\nclusters:\n\t- x\n",
	} {
		require.Equal(t, want, Text(input))
	}
	require.Equal(t, "not Ready  and a  second line", Line("not Ready\r\nand a\t second line"))
}

// value generates JSON values with awkward strings. Objects have at most one key, because two could collide once
// sanitized.
func value(depth int) *rapid.Generator[any] {
	odd := rapid.StringOf(rapid.SampledFrom([]rune("a\"\\ \n\t\x1b\u009b\u202e\u2067\u00a0é日\u2028\U0001f600")))
	leaf := []*rapid.Generator[any]{odd.AsAny(), rapid.Bool().AsAny(), rapid.Float64().AsAny()}
	if depth > 0 {
		leaf = append(leaf, rapid.SliceOfN(value(depth-1), 0, 4).AsAny(), rapid.MapOfN(odd, value(depth-1), 0, 1).AsAny())
	}
	return rapid.OneOf(leaf...)
}

// cleaned is the reference implementation of JSON, on decoded values.
func cleaned(v any, clean func(string) string) any {
	switch v := v.(type) {
	case string:
		return clean(v)
	case []any:
		for i := range v {
			v[i] = cleaned(v[i], clean)
		}
	case map[string]any:
		all := map[string]any{}
		for key := range v {
			all[clean(key)] = cleaned(v[key], clean)
		}
		return all
	}
	return v
}

func TestJSON_CleansStringsAtAnyDepth(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text, err := json.Marshal(value(3).Draw(t, "said"))
		require.NoError(t, err)
		for _, clean := range []func(string) string{Text, Line} {
			var input, got any
			require.NoError(t, json.Unmarshal(text, &input))
			require.NoError(t, json.Unmarshal(JSON(text, clean), &got))
			require.Equal(t, cleaned(input, clean), got)
		}
	})
}

func FuzzJSON(f *testing.F) {
	f.Add([]byte(`{"a\u001b":["\u202e\ud800",1e3,null,{"":"\\\""}]}`))
	f.Add([]byte(`{"cut":"of`))
	f.Add([]byte("\"\x1b\xff\""))
	f.Fuzz(func(t *testing.T, text []byte) {
		clean := JSON(text, Line)
		require.Equal(t, json.Valid(text), json.Valid(clean))
		if json.Valid(clean) && strings.Contains(string(clean), `"`) {
			var v any
			require.NoError(t, json.Unmarshal(clean, &v))
			again, err := json.Marshal(v)
			require.NoError(t, err)
			require.False(t, strings.ContainsFunc(string(again), func(r rune) bool { return !unicode.IsPrint(r) }))
		}
	})
}

func TestWriter_CleansAcrossWrites(t *testing.T) {
	const text = "Zürich\x1b[2J\u009b\u202e 東京\n"
	var out strings.Builder
	w := Writer(&out)
	for _, b := range []byte(text) {
		_, err := w.Write([]byte{b})
		require.NoError(t, err)
	}
	require.Equal(t, "Zürich[2J 東京\n", out.String())
}
